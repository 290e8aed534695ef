#!/usr/bin/env bash
# Runs the suite `differential` through a member that follows a second etcd. See tests/differential/following.md.
exec bash "$(dirname "$0")/differential.sh" --follow "$@"
