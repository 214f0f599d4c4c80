#!/usr/bin/env bash
# The tests of the Rust crate etcd-client, as crates.io serves it. They dial localhost:2379: the endpoint is written into a copy.
set -euo pipefail
version=0.21.1
crate=$2/etcd-client-$version
case $1 in
  prepare)
    [ -e "$crate/done" ] && exit 0
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    # cargo fetches the crate; its source is then copied from cargo's own store.
    (cd "$scratch" && cargo init -q --name fetch . && cargo add -q "etcd-client@=$version" && cargo fetch -q)
    source=$(cd "$scratch" && cargo metadata -q --format-version 1 | python3 -c '
import json, os, sys
print(next(os.path.dirname(p["manifest_path"]) for p in json.load(sys.stdin)["packages"] if p["name"] == "etcd-client"))')
    rm -rf "$crate" && cp -r "$source" "$crate" && chmod -R u+w "$crate"
    # It lies under this workspace and is none of it.
    printf '\n[workspace]\n' >> "$crate/Cargo.toml"
    (cd "$crate" && unset CARGO_TARGET_DIR && cargo test -q --no-run --test client --test namespace)
    touch "$crate/done"
    ;;
  run)
    cd "$crate"
    unset CARGO_TARGET_DIR
    for file in tests/*.rs; do [ -e "$file.kept" ] || cp "$file" "$file.kept"; sed "s/localhost:2379/$3/g" "$file.kept" > "$file"; done
    cargo test -q --no-fail-fast --test client --test namespace -- --test-threads 1 --format pretty || true
    # What the crate leaves out by default but the real etcd at hand has.
    cargo test -q --test client -- --test-threads 1 --format pretty --ignored get_stream
    ;;
esac
