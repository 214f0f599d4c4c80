#!/usr/bin/env bash
# Tests the module, with any flags of `go test`. It needs `concur` on PATH, or in CONCUR_BINARY.
set -euo pipefail
cd "$(dirname "$0")"

# Go's cache of results would miss a change to the shared vectors, which are outside the module.
# The tests with real nodes mostly wait, so more of them run at once than there are cores.
go test -count=1 -parallel=16 "$@" ./...
