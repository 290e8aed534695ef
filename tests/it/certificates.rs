//! Certificates, keys, tokens and TLS settings as deployments of etcd have them.
