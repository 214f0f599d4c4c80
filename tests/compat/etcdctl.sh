#!/usr/bin/env bash
# The installed etcdctl against a cluster of three. Each further ETCDCTL program runs a short list of commands too.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 CONCUR STRATEGY [ETCDCTL...]" >&2; exit 64; }
concur=$(realpath "$1")
strategy=$2
# shellcheck source=tools/testkit/testkit.sh
. "$(dirname "$0")/../../tools/testkit/testkit.sh"

start_cluster 3 "$concur" serve --initial-cluster-state new --initial-cluster-token t --strategy "$strategy"
all="127.0.0.1:${client[1]},127.0.0.1:${client[2]},127.0.0.1:${client[3]}"
ctl() { etcdctl --endpoints "${at:-$all}" "$@"; }
# prints TEXT COMMAND...
prints() { [ "$("${@:2}" 2> /dev/null)" = "$1" ]; }
wait_for ctl put ready yes > /dev/null 2>&1 || abort "the cluster takes no write"

same "put" "OK" "$(ctl put a 1)"
same "get" $'a\n1' "$(ctl get a)"
for i in 1 2 3; do same "get at node $i" $'a\n1' "$(at=127.0.0.1:${client[i]} ctl get a)"; done
same "put prev-kv" $'OK\na\n1' "$(ctl put a 2 --prev-kv)"
ctl put b 1 > /dev/null; ctl put c 1 > /dev/null
same "prefix" $'a\nb\nc' "$(ctl get a d --keys-only | sed '/^$/d')"
same "limit" $'a\n2' "$(ctl get a d --limit 1)"
same "descending" $'c\n1' "$(ctl get a d --order DESCEND --sort-by KEY --limit 1)"
same "from key" "3" "$(ctl get a --from-key --keys-only | sed '/^$/d' | grep -cE '^(a|b|c)$')"
same "count" '3' "$(ctl get a d --write-out=fields --keys-only | sed -n 's/"Count" : //p')"
same "serializable" $'a\n2' "$(ctl get a --consistency=s)"
rev=$(ctl get a --write-out=fields | sed -n 's/"Revision" : //p')
ctl put a 3 > /dev/null
same "old revision" $'a\n2' "$(ctl get a --rev "$rev")"
same "delete" "1" "$(ctl del b)"
same "delete nothing" "0" "$(ctl del b)"
same "delete prev-kv" $'1\nc\n1' "$(ctl del c --prev-kv)"
same "txn then" $'SUCCESS\n\nOK' "$(printf 'value("a") = "3"\n\nput t yes\n\nput t no\n\n' | ctl txn)"
same "txn else" $'FAILURE\n\nOK' "$(printf 'value("a") = "9"\n\nput t yes\n\nput t no\n\n' | ctl txn)"
same "txn wrote" $'t\nno' "$(ctl get t)"
now=$(ctl get a --write-out=fields | sed -n 's/"Revision" : //p')
has "compact" "compacted revision $now" "$(ctl compaction "$now")"
has "compacted" "required revision has been compacted" "$(ctl get a --rev "$rev" 2>&1 || true)"
has "future" "required revision is a future revision" "$(ctl get a --rev 999999 2>&1 || true)"
ctl put w 1 > /dev/null
start=$(ctl get w --write-out=fields | sed -n 's/"ModRevision" : //p')
ctl put w 2 > /dev/null; ctl del w > /dev/null
same "watch from the past" $'PUT\nw\n1\nPUT\nw\n2\nDELETE\nw' "$(timeout 5 etcdctl --endpoints "$all" watch w --rev "$start" | head -8 || true)"
lease=$(ctl lease grant 300 | sed -n 's/lease \([0-9a-f]*\) granted.*/\1/p')
same "put with lease" "OK" "$(ctl put l 1 --lease "$lease")"
has "timetolive" "attached keys([l])" "$(ctl lease timetolive "$lease" --keys)"
has "lease list" "$lease" "$(ctl lease list)"
has "keep-alive" "keepalived with TTL(300)" "$(ctl lease keep-alive --once "$lease")"
has "revoke" "revoked" "$(ctl lease revoke "$lease")"
same "revoke deletes" "" "$(ctl get l)"
has "unknown lease" "requested lease not found" "$(ctl lease revoke 123abc 2>&1 || true)"
same "members" "3" "$(ctl member list | grep -c started)"
same "health" "3" "$(ctl endpoint health 2>&1 | grep -c 'is healthy')"
same "status" "3" "$(ctl endpoint status | wc -l)"
has "empty key" "key is not provided" "$(ctl put '' x 2>&1 || true)"
short=$(ctl lease grant 2 | sed -n 's/lease \([0-9a-f]*\) granted.*/\1/p')
ctl put e 1 --lease "$short" > /dev/null
wait_for prints "" ctl get e || true
same "lease expiry" "" "$(ctl get e)"

# Membership. An unknown id gets etcd's error texts.
nobody=1234567890abcdef
has "remove nobody" "Error: etcdserver: member not found" "$(ctl member remove $nobody 2>&1 || true)"
has "promote nobody" "Error: etcdserver: member not found" "$(ctl member promote $nobody 2>&1 || true)"
has "update nobody" "Error: etcdserver: member not found" "$(ctl member update $nobody --peer-urls=http://127.0.0.1:1 2>&1 || true)"
has "peer URL of another" "Error: etcdserver: Peer URLs already exists" "$(ctl member add n4 --learner --peer-urls="http://127.0.0.1:${peer[1]}" 2>&1 || true)"
client[4]=$(free_port); peer[4]=$(free_port); moved=$(free_port)
learner() { ctl member list | sed -n "s|, \([a-z]*\), [^,]*, http://[^:]*:${peer[4]}, [^,]*, \(.*\)|, \1, \2|p"; }
start4() {
  start_member n4 "http://127.0.0.1:${client[4]}" "http://localhost:${peer[4]}" "$cluster,n4=http://localhost:${peer[4]}" \
    "$concur" serve --initial-cluster-state existing --initial-cluster-token t
  fourth=${pids[-1]}
}
added=$(ctl member add n4 --learner --peer-urls="http://localhost:${peer[4]}" 2>&1 || true)
has "add a learner" "added to cluster" "$added"
id=$(printf '%s' "$added" | sed -n 's/^Member *\([0-9a-f]*\) added.*/\1/p')
same "list the learner" "$id, unstarted, true" "$(learner)"
has "promote one that was not seen" "Error: etcdserver: can only promote a learner member which is in sync with leader" "$(ctl member promote "$id" 2>&1 || true)"
start4
promote() { promoted=$(ctl member promote "$id" 2>&1); }
wait_for promote || true
has "promote" "Member $(printf %16s "$id") promoted in cluster" "$promoted"
same "list the voter" "$id, started, false" "$(learner)"
has "the voter has its name" ", n4, http://localhost:${peer[4]}" "$(ctl member list)"
has "promote a voter" "Error: etcdserver: can only promote a learner member" "$(ctl member promote "$id" 2>&1 || true)"
same "read at the newcomer" $'a\n3' "$(at=127.0.0.1:${client[4]} ctl get a)"
kill "$fourth"; wait "$fourth" || true
peer[4]=$moved
has "update" "Member $(printf %16s "$id") updated in cluster" "$(ctl member update "$id" --peer-urls="http://127.0.0.1:${peer[4]}" 2>&1 || true)"
start4
at=127.0.0.1:${client[4]} wait_for prints $'a\n3' ctl get a || true
same "read at the moved one" $'a\n3' "$(at=127.0.0.1:${client[4]} ctl get a)"
same "list the moved one" "$id, started, false" "$(learner)"
has "lead by nobody" "etcdserver: bad leader transferee" "$(at=$all,127.0.0.1:${client[4]} ctl move-leader $nobody 2>&1 || true)"
if [ "$strategy" = raft ]; then
  has "move-leader" "Leadership transferred from" "$(at=$all,127.0.0.1:${client[4]} ctl move-leader "$id" 2>&1 || true)"
  has "write after it" "OK" "$(ctl put m 1 2>&1 || true)"
fi
has "remove" "Member $(printf %16s "$id") removed from cluster" "$(ctl member remove "$id" 2>&1 || true)"
same "members without it" "3" "$(ctl member list | grep -c started)"
again=$(free_port)
for round in 1 2 3; do
  added=$(ctl member add n5 --learner --peer-urls="http://127.0.0.1:$again" 2>&1 || true)
  has "one change behind another: add, round $round" "added to cluster" "$added"
  id=$(printf '%s' "$added" | sed -n 's/^Member *\([0-9a-f]*\) added.*/\1/p')
  has "one change behind another: remove, round $round" "removed from cluster" "$(ctl member remove "$id" 2>&1 || true)"
done
same "write after all of it" "OK" "$(ctl put m 2)"

# Users and roles, until they do not matter any more.
has "enable without root" "etcdserver: root user does not exist" "$(ctl auth enable 2>&1 || true)"
has "not enabled" "etcdserver: authentication is not enabled" "$(ctl --user root:secret user list 2>&1 || true)"
same "add root" "User root created" "$(ctl user add root:secret)"
same "add a user" "User alice created" "$(ctl user add alice:secret)"
has "add a user again" "etcdserver: user name already exists" "$(ctl user add alice:other 2>&1 || true)"
same "add a role" "Role readers created" "$(ctl role add readers)"
has "add a role again" "etcdserver: role name already exists" "$(ctl role add readers 2>&1 || true)"
same "permit a range" "Role readers updated" "$(ctl role grant-permission readers read /a/ --prefix)"
same "permit a key" "Role readers updated" "$(ctl role grant-permission readers readwrite /own)"
same "grant the role" "Role readers is granted to user alice" "$(ctl user grant-role alice readers)"
has "grant no role" "etcdserver: role name not found" "$(ctl user grant-role alice nothing 2>&1 || true)"
has "grant to nobody" "etcdserver: user name not found" "$(ctl user grant-role nobody readers 2>&1 || true)"
same "root has the role root" "Role root is granted to user root" "$(ctl user grant-role root root)"
ctl put /a/1 x > /dev/null; ctl put /b/1 y > /dev/null
same "enable" "Authentication Enabled" "$(ctl auth enable)"
root() { ctl --user root:secret "$@"; }
alice() { ctl --user alice:secret "$@"; }
for i in 1 2 3; do
  has "nobody at node $i" "etcdserver: user name is empty" "$(at=127.0.0.1:${client[i]} ctl get /a/1 2>&1 || true)"
  same "a user at node $i" $'/a/1\nx' "$(at=127.0.0.1:${client[i]} alice get /a/1)"
done
for round in 1 2 3 4 5 6; do same "one token for all nodes, round $round" $'/a/1\nx' "$(alice get /a/1)"; done
has "another password" "etcdserver: authentication failed, invalid user ID or password" "$(ctl --user alice:wrong get /a/1 2>&1 || true)"
same "the whole range" $'/a/1\nx' "$(alice get /a/ --prefix)"
has "beyond the range" "etcdserver: permission denied" "$(alice get /a/ --from-key 2>&1 || true)"
has "another's key" "etcdserver: permission denied" "$(alice get /b/1 2>&1 || true)"
has "write what may be read" "etcdserver: permission denied" "$(alice put /a/1 z 2>&1 || true)"
same "write the own key" "OK" "$(alice put /own 1)"
has "transaction on another's key" "etcdserver: permission denied" "$(printf '\nput /own 2\nput /b/1 2\n\n\n' | alice txn 2>&1 || true)"
same "transaction on the own key" $'SUCCESS\n\nOK' "$(printf '\nput /own 2\n\n\n' | alice txn)"
own=$(alice get /own --write-out=fields | sed -n 's/"CreateRevision" : //p')
same "watch the own key" $'PUT\n/own\n1\nPUT\n/own\n2' "$(timeout 5 etcdctl --endpoints "$all" --user alice:secret watch /own --rev "$own" 2> /dev/null | head -6 || true)"
has "compact" "etcdserver: permission denied" "$(alice compaction 5 2>&1 || true)"
has "users for root only" "etcdserver: permission denied" "$(alice user list 2>&1 || true)"
same "users" $'alice\nroot' "$(root user list)"
same "oneself" $'User: alice\nRoles: readers' "$(alice user get alice)"
has "the own role" "/own" "$(alice role get readers)"
same "members for every user" "3" "$(alice member list | grep -c started)"
has "members for nobody" "etcdserver: user name is empty" "$(ctl member list 2>&1 || true)"
has "remove a member" "etcdserver: permission denied" "$(alice member remove $nobody 2>&1 || true)"
has "root stays" "etcdserver: invalid auth management" "$(root user delete root 2>&1 || true)"
has "root keeps its role" "etcdserver: invalid auth management" "$(root user revoke-role root root 2>&1 || true)"
has "a new password" "Password updated" "$(printf 'other' | root user passwd alice --interactive=false 2>&1 || true)"
has "the old password" "etcdserver: authentication failed" "$(alice get /a/1 2>&1 || true)"
same "the new password lets in" $'/a/1\nx' "$(ctl --user alice:other get /a/1)"
same "take a permission" "Permission of key /own is revoked from role readers" "$(root role revoke-permission readers /own)"
has "what was taken" "etcdserver: permission denied" "$(ctl --user alice:other put /own 3 2>&1 || true)"
same "delete the role" "Role readers deleted" "$(root role delete readers)"
has "without the role" "etcdserver: permission denied" "$(ctl --user alice:other get /a/1 2>&1 || true)"
same "disable" "Authentication Disabled" "$(root auth disable)"
same "nobody asks who" $'/b/1\ny' "$(ctl get /b/1)"

if [ $# -gt 2 ]; then
  for tool in etcdctl "${@:3}"; do
    version=$("$tool" version 2> /dev/null | sed -n 's/^etcdctl version: //p')
    for scheme in "" http://; do
      ends="${scheme}127.0.0.1:${client[1]},${scheme}127.0.0.1:${client[2]}"
      try() { timeout 20 "$tool" --endpoints "$ends" "$@" 2>&1 || echo "failed with $?"; }
      same "$version, $ends: put" "OK" "$(try put v "$version" | tail -n 1)"
      same "$version, $ends: get" "$version" "$(try get v --print-value-only | tail -n 1)"
      for call in "endpoint status" "endpoint status --cluster" "endpoint hashkv" "endpoint health" "defrag" "member list" "lease grant 60"; do
        # shellcheck disable=SC2086
        same "$version, $ends: $call" "" "$(try $call | grep -iE 'fail|error|unhealthy' || true)"
      done
    done
  done
fi
finish
