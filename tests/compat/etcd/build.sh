#!/usr/bin/env bash
# Builds etcd, etcdutl and etcdctl at the version in go.mod into DIR, unless they are already there. Also builds etcdctl 3.5.0, whose requests differ
# from those of all other versions. Needs Go 1.27 and the module proxy.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 DIR" >&2; exit 64; }
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")"
version=$(sed -n 's|.*go.etcd.io/etcd/server/v3 v||p' go.mod)
has_version() { case "$("$out/etcd" --version 2> /dev/null || true)" in "etcd Version: $version"$'\n'*) return 0 ;; *) return 1 ;; esac; }
if [ -x "$out/etcdutl" ] && [ -x "$out/etcdctl" ] && [ -x "$out/etcdctl-3.5.0" ] && has_version; then exit 0; fi
go=$(command -v go || echo /usr/local/go/bin/go)
command -v "$go" > /dev/null || { echo "Go is not installed; install it to build etcd" >&2; exit 1; }
"$go" build -o "$out/" ./etcd ./etcdutl ./etcdctl
(cd etcdctl-3.5.0 && "$go" build -o "$out/etcdctl-3.5.0" .)
has_version || { echo "the built binary is not etcd $version" >&2; exit 1; }
