"""Loads of etcd's `benchmark` tool over gRPC."""
