"""The path that Kubernetes uses, against etcd."""
