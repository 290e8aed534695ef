//! Flags, variables and configuration files as deployments of etcd have them.
