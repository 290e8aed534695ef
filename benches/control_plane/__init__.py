"""The load of a large Kubernetes cluster."""
