#!/usr/bin/env bash
# Builds the real etcd, etcdutl and etcdctl (the version that go.mod names) into DIR, and the etcdctl 3.5.0 that calls servers as no other does, unless they are
# there already. Needs Go 1.26 and the module proxy.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 DIR" >&2; exit 64; }
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")"
want=$(sed -n 's|.*go.etcd.io/etcd/server/v3 v||p' go.mod)
is() { case "$("$out/etcd" --version 2> /dev/null || true)" in "etcd Version: $want"$'\n'*) return 0 ;; *) return 1 ;; esac; }
if [ -x "$out/etcdutl" ] && [ -x "$out/etcdctl" ] && [ -x "$out/etcdctl-3.5.0" ] && is; then exit 0; fi
go=$(command -v go || echo /usr/local/go/bin/go)
command -v "$go" > /dev/null || { echo "the real etcd is built with Go, which is not installed" >&2; exit 1; }
"$go" build -o "$out/" ./etcd ./etcdutl ./etcdctl
(cd etcdctl-3.5.0 && "$go" build -o "$out/etcdctl-3.5.0" .)
is || { echo "what was built is not etcd $want" >&2; exit 1; }
