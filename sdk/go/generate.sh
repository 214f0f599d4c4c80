#!/usr/bin/env bash
# Regenerates adminpb, lockpb and txnpb. With --check, fails if they are outdated. Needs protoc.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CGO_ENABLED=0 GOBIN=$work PATH=$work:$PATH

go install google.golang.org/protobuf/cmd/protoc-gen-go
go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2

# etcd's messages come from etcd's module: a second copy would conflict with it in the type registry.
etcd=go.etcd.io/etcd/api/v3
options=module=concur,Mconcur/admin.proto=concur/adminpb,Mconcur/lock.proto=concur/lockpb,Mconcur/txn.proto=concur/txnpb
options+=,Metcd/rpc.proto=$etcd/etcdserverpb,Metcd/kv.proto=$etcd/mvccpb,Metcd/auth.proto=$etcd/authpb
protoc -I ../../crates/concur-proto/proto --go_out="$options:$work" --go-grpc_out="$options:$work" concur/{admin,lock,txn}.proto

for generated in "$work"/*pb/*.go; do
    file=${generated#"$work"/}
    grep -Ev '^//.*protoc +v[0-9]' "$generated" >"$work/unversioned"
    if [[ ${1:-} != --check ]]; then
        cp "$work/unversioned" "$file"
    elif ! cmp -s "$work/unversioned" "$file"; then
        echo "sdk/go/$file is outdated: run sdk/go/generate.sh" >&2
        exit 1
    fi
done
