#!/usr/bin/env bash
# Runs the tests of the etcd-client crate from crates.io. They hard-code localhost:2379, so this script patches the endpoint in a copy.
set -euo pipefail
version=0.21.1
crate=$2/etcd-client-$version
case $1 in
  prepare)
    [ -e "$crate/done" ] && exit 0
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    # Let Cargo fetch the crate, then copy its source from Cargo's cache.
    (cd "$scratch" && cargo init -q --name fetch . && cargo add -q "etcd-client@=$version" && cargo fetch -q)
    source=$(cd "$scratch" && cargo metadata -q --format-version 1 | python3 -c '
import json, os, sys
print(next(os.path.dirname(p["manifest_path"]) for p in json.load(sys.stdin)["packages"] if p["name"] == "etcd-client"))')
    rm -rf "$crate" && cp -r "$source" "$crate" && chmod -R u+w "$crate"
    # The copy is inside this workspace's directory, but is not a member.
    printf '\n[workspace]\n' >> "$crate/Cargo.toml"
    (cd "$crate" && unset CARGO_TARGET_DIR && cargo test -q --no-run --test client --test namespace)
    touch "$crate/done"
    ;;
  run)
    cd "$crate"
    unset CARGO_TARGET_DIR
    for file in tests/*.rs; do [ -e "$file.kept" ] || cp "$file" "$file.kept"; sed "s/localhost:2379/$3/g" "$file.kept" > "$file"; done
    cargo test -q --no-fail-fast --test client --test namespace -- --test-threads 1 --format pretty || true
    # The crate ignores this test by default, but the reference etcd supports the call.
    cargo test -q --test client -- --test-threads 1 --format pretty --ignored get_stream
    ;;
esac
