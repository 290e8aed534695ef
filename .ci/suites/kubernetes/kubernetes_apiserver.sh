#!/usr/bin/env bash
# Runs the largest package of the integration tests of Kubernetes. With the others, it would take more than an hour.
exec bash "$(dirname "$0")/kubernetes_integration.sh" apiserver
