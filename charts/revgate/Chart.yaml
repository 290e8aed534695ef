apiVersion: v2
name: revgate
description: A durable key-value store with watches that serves etcd v3's API as JSON over HTTP and WebSocket and over gRPC
type: application
version: 2.0.0
appVersion: 2.0.0
kubeVersion: ">=1.27.0-0"
keywords:
  - etcd
  - key-value
  - configuration
  - locks
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
