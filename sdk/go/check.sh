#!/usr/bin/env bash
# Lints and tests the module, and lints the scenarios' driver. It starts no cluster: tests/sdk does.
set -euo pipefail
cd "$(dirname "$0")"
export CGO_ENABLED=0
driver=../../tests/sdk/drivers/go

gofmt -d . "$driver"
go vet ./...
go vet "$driver"/*.go
go test ./...
