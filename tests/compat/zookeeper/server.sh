#!/usr/bin/env bash
# Runs one server from a zoo.cfg: the program in $CONCUR, or ZooKeeper if that is empty.
#
#   server.sh ZOO_CFG [-DPROPERTY=VALUE...]
set -euo pipefail
if [ -n "${CONCUR:-}" ]; then
    exec "$CONCUR" zookeeper "$@" --strategy "${STRATEGY:-raft}"
fi
# The default flags favour a quick start over throughput.
read -ra jvm_flags <<<"${JVM_FLAGS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m}"
exec java "${jvm_flags[@]}" -Dzookeeper.admin.enableServer=false "${@:2}" \
    -cp "$ZOOKEEPER_JARS/*" org.apache.zookeeper.server.quorum.QuorumPeerMain "$1"
