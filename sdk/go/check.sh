#!/usr/bin/env bash
# Tests the module, with any flags of `go test`. It starts no cluster: tests/sdk and sdk/python/tests do.
set -euo pipefail
cd "$(dirname "$0")"

# Go's cache of results would miss a change to the shared vectors, which are outside the module.
go test -count=1 "$@" ./...
