apiVersion: v2
name: etcd
description: Stands in for Bitnami's chart in test_bitnami.py. Runs plain etcd under the same names.
version: 0.1.0
