//! Certificates, keys and TLS settings as deployments of etcd have them.

mod clients;
mod peers;
mod pki;
