#!/usr/bin/env bash
# Generates the test fixture crates/services/concur-backup/tests/data/etcd.snapshot with etcd. Needs etcdctl. Only the lease ids differ between runs.
# The trailing comments give each write's revision.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 ETCD_BUILD_DIR" >&2; exit 64; }
here=$(dirname "$(realpath "$0")")
tools=$(realpath "$1")
"$here/build.sh" "$tools"
# shellcheck source=tools/testkit/testkit.sh
. "$(dirname "$0")/../../../tools/testkit/testkit.sh"
start_cluster 1 "$tools/etcd" --log-level error --snapshot-count 10
export ETCDCTL_ENDPOINTS=127.0.0.1:${client[1]}
etcdctl put a 1           # 2
etcdctl put a 2           # 3
etcdctl put b 1           # 4
etcdctl del b             # 5
etcdctl put c 1           # 6
etcdctl put c 2           # 7
etcdctl del c             # 8, the compacted revision
etcdctl compaction 8 --physical
etcdctl put a 3           # 9
etcdctl put b again       # 10
printf '\nput d 1\nput e 2\ndel a\n\n\n' | etcdctl txn  # 11
lease=$(etcdctl lease grant 1000 | cut -d ' ' -f 2)
etcdctl put leased 1 --lease "$lease"  # 12
etcdctl lease grant 60
head -c 20000 /dev/zero | tr '\0' v | etcdctl put large  # 13
etcdctl del d             # 14
etcdctl alarm list
mkdir -p "$here/../../../crates/services/concur-backup/tests/data"
etcdctl snapshot save "$dir/snapshot"
mv "$dir/snapshot" "$here/../../../crates/services/concur-backup/tests/data/etcd.snapshot"
