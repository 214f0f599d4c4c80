#!/usr/bin/env bash
# Regenerates the packages whose names end with pb. With --check, fails if they are outdated. Needs protoc.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CGO_ENABLED=0 GOBIN=$work PATH=$work:$PATH

go install google.golang.org/protobuf/cmd/protoc-gen-go
go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2

# etcd's messages come from etcd's module: a second copy would conflict with it in the type registry.
etcd=go.etcd.io/etcd/api/v3
options=module=concur,Metcd/rpc.proto=$etcd/etcdserverpb,Metcd/kv.proto=$etcd/mvccpb,Metcd/auth.proto=$etcd/authpb
sources=()
for name in admin batch history lock txn; do
    options+=,Mconcur/$name.proto=concur/${name}pb
    sources+=("concur/$name.proto")
done
protoc -I ../../crates/concur-proto/proto --go_out="$options:$work" --go-grpc_out="$options:$work" "${sources[@]}"

for generated in "$work"/*pb/*.go; do
    file=${generated#"$work"/}
    grep -Ev '^//.*protoc +v[0-9]' "$generated" >"$work/unversioned"
    if [[ ${1:-} != --check ]]; then
        mkdir -p "${file%/*}"
        cp "$work/unversioned" "$file"
    elif ! cmp -s "$work/unversioned" "$file"; then
        echo "sdk/go/$file is outdated: run sdk/go/generate.sh" >&2
        exit 1
    fi
done
