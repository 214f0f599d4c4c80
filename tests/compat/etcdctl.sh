#!/usr/bin/env bash
# Tests a three-member cluster with the installed etcdctl. Each additional ETCDCTL binary runs a short list of commands.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 CONCUR STRATEGY [ETCDCTL...]" >&2; exit 64; }
concur=$(realpath "$1")
strategy=$2
# shellcheck source=tools/testkit/testkit.sh
. "$(dirname "$0")/../../tools/testkit/testkit.sh"

start_cluster 3 "$concur" serve --initial-cluster-state new --initial-cluster-token t --strategy "$strategy"
all="127.0.0.1:${client[1]},127.0.0.1:${client[2]},127.0.0.1:${client[3]}"
# etcdctl logs in within its dial timeout, whose default of 2 s is too short for bcrypt on a busy machine.
ctl() { etcdctl --dial-timeout 60s --endpoints "${endpoints:-$all}" "$@"; }
# output_is TEXT COMMAND...
output_is() { [ "$("${@:2}" 2> /dev/null)" = "$1" ]; }
wait_for ctl put ready yes > /dev/null 2>&1 || abort "the cluster does not accept writes"

expect_eq "put" "OK" "$(ctl put a 1)"
expect_eq "get" $'a\n1' "$(ctl get a)"
for i in 1 2 3; do expect_eq "get at node $i" $'a\n1' "$(endpoints=127.0.0.1:${client[i]} ctl get a)"; done
expect_eq "put prev-kv" $'OK\na\n1' "$(ctl put a 2 --prev-kv)"
ctl put b 1 > /dev/null; ctl put c 1 > /dev/null
expect_eq "prefix" $'a\nb\nc' "$(ctl get a d --keys-only | sed '/^$/d')"
expect_eq "limit" $'a\n2' "$(ctl get a d --limit 1)"
expect_eq "descending" $'c\n1' "$(ctl get a d --order DESCEND --sort-by KEY --limit 1)"
expect_eq "from key" "3" "$(ctl get a --from-key --keys-only | sed '/^$/d' | grep -cE '^(a|b|c)$')"
expect_eq "count" '3' "$(ctl get a d --write-out=fields --keys-only | sed -n 's/"Count" : //p')"
expect_eq "serializable" $'a\n2' "$(ctl get a --consistency=s)"
rev=$(ctl get a --write-out=fields | sed -n 's/"Revision" : //p')
ctl put a 3 > /dev/null
expect_eq "old revision" $'a\n2' "$(ctl get a --rev "$rev")"
"$concur" requests b --writes --endpoints "$all" 2> "$dir/subscription" | grep -m 1 'delete_range  *ok .* b$' > "$dir/deletion" &
wait_for grep -qs subscribed "$dir/subscription" || abort "concur requests did not subscribe"
expect_eq "delete" "1" "$(ctl del b)"
wait_for test -s "$dir/deletion" || abort "concur requests did not show the deletion"
expect_eq "delete nothing" "0" "$(ctl del b)"
expect_eq "delete prev-kv" $'1\nc\n1' "$(ctl del c --prev-kv)"
expect_eq "txn then" $'SUCCESS\n\nOK' "$(printf 'value("a") = "3"\n\nput t yes\n\nput t no\n\n' | ctl txn)"
expect_eq "txn else" $'FAILURE\n\nOK' "$(printf 'value("a") = "9"\n\nput t yes\n\nput t no\n\n' | ctl txn)"
expect_eq "txn wrote" $'t\nno' "$(ctl get t)"
now=$(ctl get a --write-out=fields | sed -n 's/"Revision" : //p')
expect_contains "compact" "compacted revision $now" "$(ctl compaction "$now")"
expect_contains "compacted" "required revision has been compacted" "$(ctl get a --rev "$rev" 2>&1 || true)"
expect_contains "future" "required revision is a future revision" "$(ctl get a --rev 999999 2>&1 || true)"
ctl put w 1 > /dev/null
start=$(ctl get w --write-out=fields | sed -n 's/"ModRevision" : //p')
ctl put w 2 > /dev/null; ctl del w > /dev/null
expect_eq "watch from the past" $'PUT\nw\n1\nPUT\nw\n2\nDELETE\nw' "$(timeout 5 etcdctl --endpoints "$all" watch w --rev "$start" | head -8 || true)"
lease=$(ctl lease grant 300 | sed -n 's/lease \([0-9a-f]*\) granted.*/\1/p')
expect_eq "put with lease" "OK" "$(ctl put l 1 --lease "$lease")"
expect_contains "timetolive" "attached keys([l])" "$(ctl lease timetolive "$lease" --keys)"
expect_contains "lease list" "$lease" "$(ctl lease list)"
expect_contains "keep-alive" "keepalived with TTL(300)" "$(ctl lease keep-alive --once "$lease")"
expect_contains "revoke" "revoked" "$(ctl lease revoke "$lease")"
expect_eq "revoke deletes" "" "$(ctl get l)"
expect_contains "unknown lease" "requested lease not found" "$(ctl lease revoke 123abc 2>&1 || true)"
expect_eq "members" "3" "$(ctl member list | grep -c started)"
expect_eq "health" "3" "$(ctl endpoint health 2>&1 | grep -c 'is healthy')"
expect_eq "status" "3" "$(ctl endpoint status | wc -l)"
expect_contains "empty key" "key is not provided" "$(ctl put '' x 2>&1 || true)"
short=$(ctl lease grant 2 | sed -n 's/lease \([0-9a-f]*\) granted.*/\1/p')
ctl put e 1 --lease "$short" > /dev/null
wait_for output_is "" ctl get e || true
expect_eq "lease expiry" "" "$(ctl get e)"

# Membership. An unknown id gets etcd's error texts.
unknown_id=1234567890abcdef
expect_contains "remove an unknown member" "Error: etcdserver: member not found" "$(ctl member remove $unknown_id 2>&1 || true)"
expect_contains "promote an unknown member" "Error: etcdserver: member not found" "$(ctl member promote $unknown_id 2>&1 || true)"
expect_contains "update an unknown member" "Error: etcdserver: member not found" "$(ctl member update $unknown_id --peer-urls=http://127.0.0.1:1 2>&1 || true)"
expect_contains "duplicate peer URL" "Error: etcdserver: Peer URLs already exists" "$(ctl member add n4 --learner --peer-urls="http://127.0.0.1:${peer[1]}" 2>&1 || true)"
client[4]=$(free_port); peer[4]=$(free_port); moved_port=$(free_port)
n4_status() { ctl member list | sed -n "s|, \([a-z]*\), [^,]*, http://[^:]*:${peer[4]}, [^,]*, \(.*\)|, \1, \2|p"; }
start_n4() {
  start_member n4 "http://127.0.0.1:${client[4]}" "http://localhost:${peer[4]}" "$cluster,n4=http://localhost:${peer[4]}" \
    "$concur" serve --initial-cluster-state existing --initial-cluster-token t
  n4_pid=${pids[-1]}
}
added=$(ctl member add n4 --learner --peer-urls="http://localhost:${peer[4]}" 2>&1 || true)
expect_contains "add a learner" "added to cluster" "$added"
id=$(printf '%s' "$added" | sed -n 's/^Member *\([0-9a-f]*\) added.*/\1/p')
expect_eq "list the learner" "$id, unstarted, true" "$(n4_status)"
expect_contains "promote an unstarted learner" "Error: etcdserver: can only promote a learner member which is in sync with leader" "$(ctl member promote "$id" 2>&1 || true)"
start_n4
promote() { promoted=$(ctl member promote "$id" 2>&1); }
wait_for promote || true
expect_contains "promote" "Member $(printf %16s "$id") promoted in cluster" "$promoted"
expect_eq "list the voter" "$id, started, false" "$(n4_status)"
expect_contains "the voter has its name" ", n4, http://localhost:${peer[4]}" "$(ctl member list)"
expect_contains "promote a voter" "Error: etcdserver: can only promote a learner member" "$(ctl member promote "$id" 2>&1 || true)"
expect_eq "read at the new member" $'a\n3' "$(endpoints=127.0.0.1:${client[4]} ctl get a)"
kill "$n4_pid"; wait "$n4_pid" || true
peer[4]=$moved_port
expect_contains "update" "Member $(printf %16s "$id") updated in cluster" "$(ctl member update "$id" --peer-urls="http://127.0.0.1:${peer[4]}" 2>&1 || true)"
start_n4
endpoints=127.0.0.1:${client[4]} wait_for output_is $'a\n3' ctl get a || true
expect_eq "read at the moved member" $'a\n3' "$(endpoints=127.0.0.1:${client[4]} ctl get a)"
expect_eq "list the moved member" "$id, started, false" "$(n4_status)"
expect_contains "move-leader to an unknown member" "etcdserver: bad leader transferee" "$(endpoints=$all,127.0.0.1:${client[4]} ctl move-leader $unknown_id 2>&1 || true)"
if [ "$strategy" = raft ]; then
  expect_contains "move-leader" "Leadership transferred from" "$(endpoints=$all,127.0.0.1:${client[4]} ctl move-leader "$id" 2>&1 || true)"
  expect_contains "write after move-leader" "OK" "$(ctl put m 1 2>&1 || true)"
fi
expect_contains "remove" "Member $(printf %16s "$id") removed from cluster" "$(ctl member remove "$id" 2>&1 || true)"
expect_eq "members after the removal" "3" "$(ctl member list | grep -c started)"
n5_port=$(free_port)
for round in 1 2 3; do
  added=$(ctl member add n5 --learner --peer-urls="http://127.0.0.1:$n5_port" 2>&1 || true)
  expect_contains "consecutive changes: add, round $round" "added to cluster" "$added"
  id=$(printf '%s' "$added" | sed -n 's/^Member *\([0-9a-f]*\) added.*/\1/p')
  expect_contains "consecutive changes: remove, round $round" "removed from cluster" "$(ctl member remove "$id" 2>&1 || true)"
done
expect_eq "write after the membership changes" "OK" "$(ctl put m 2)"

# Users and roles. Authentication is disabled again at the end.
expect_contains "enable without root" "etcdserver: root user does not exist" "$(ctl auth enable 2>&1 || true)"
expect_contains "not enabled" "etcdserver: authentication is not enabled" "$(ctl --user root:secret user list 2>&1 || true)"
expect_eq "add root" "User root created" "$(ctl user add root:secret)"
expect_eq "add a user" "User alice created" "$(ctl user add alice:secret)"
expect_contains "add a user again" "etcdserver: user name already exists" "$(ctl user add alice:other 2>&1 || true)"
expect_eq "add a role" "Role readers created" "$(ctl role add readers)"
expect_contains "add a role again" "etcdserver: role name already exists" "$(ctl role add readers 2>&1 || true)"
expect_eq "permit a range" "Role readers updated" "$(ctl role grant-permission readers read /a/ --prefix)"
expect_eq "permit a key" "Role readers updated" "$(ctl role grant-permission readers readwrite /own)"
expect_eq "grant the role" "Role readers is granted to user alice" "$(ctl user grant-role alice readers)"
expect_contains "grant an unknown role" "etcdserver: role name not found" "$(ctl user grant-role alice nothing 2>&1 || true)"
expect_contains "grant to an unknown user" "etcdserver: user name not found" "$(ctl user grant-role nobody readers 2>&1 || true)"
expect_eq "root has the role root" "Role root is granted to user root" "$(ctl user grant-role root root)"
ctl put /a/1 x > /dev/null; ctl put /b/1 y > /dev/null
expect_eq "enable" "Authentication Enabled" "$(ctl auth enable)"
root() { ctl --user root:secret "$@"; }
alice() { ctl --user alice:secret "$@"; }
for i in 1 2 3; do
  expect_contains "anonymous read at node $i" "etcdserver: user name is empty" "$(endpoints=127.0.0.1:${client[i]} ctl get /a/1 2>&1 || true)"
  expect_eq "authenticated read at node $i" $'/a/1\nx' "$(endpoints=127.0.0.1:${client[i]} alice get /a/1)"
done
for round in 1 2 3 4 5 6; do expect_eq "one token for all nodes, round $round" $'/a/1\nx' "$(alice get /a/1)"; done
expect_contains "wrong password" "etcdserver: authentication failed, invalid user ID or password" "$(ctl --user alice:wrong get /a/1 2>&1 || true)"
expect_eq "the whole range" $'/a/1\nx' "$(alice get /a/ --prefix)"
expect_contains "beyond the range" "etcdserver: permission denied" "$(alice get /a/ --from-key 2>&1 || true)"
expect_contains "read a forbidden key" "etcdserver: permission denied" "$(alice get /b/1 2>&1 || true)"
expect_contains "write a read-only key" "etcdserver: permission denied" "$(alice put /a/1 z 2>&1 || true)"
expect_eq "write a permitted key" "OK" "$(alice put /own 1)"
expect_contains "transaction on a forbidden key" "etcdserver: permission denied" "$(printf '\nput /own 2\nput /b/1 2\n\n\n' | alice txn 2>&1 || true)"
expect_eq "transaction on a permitted key" $'SUCCESS\n\nOK' "$(printf '\nput /own 2\n\n\n' | alice txn)"
own=$(alice get /own --write-out=fields | sed -n 's/"CreateRevision" : //p')
expect_eq "watch a permitted key" $'PUT\n/own\n1\nPUT\n/own\n2' "$(timeout 5 etcdctl --endpoints "$all" --user alice:secret watch /own --rev "$own" 2> /dev/null | head -6 || true)"
expect_contains "compact" "etcdserver: permission denied" "$(alice compaction 5 2>&1 || true)"
expect_contains "users for root only" "etcdserver: permission denied" "$(alice user list 2>&1 || true)"
expect_eq "users" $'alice\nroot' "$(root user list)"
expect_eq "get own user" $'User: alice\nRoles: readers' "$(alice user get alice)"
expect_contains "get own role" "/own" "$(alice role get readers)"
expect_eq "member list for any user" "3" "$(alice member list | grep -c started)"
expect_contains "anonymous member list" "etcdserver: user name is empty" "$(ctl member list 2>&1 || true)"
expect_contains "remove a member" "etcdserver: permission denied" "$(alice member remove $unknown_id 2>&1 || true)"
expect_contains "root cannot be deleted" "etcdserver: invalid auth management" "$(root user delete root 2>&1 || true)"
expect_contains "root keeps its role" "etcdserver: invalid auth management" "$(root user revoke-role root root 2>&1 || true)"
expect_contains "a new password" "Password updated" "$(printf 'other' | root user passwd alice --interactive=false 2>&1 || true)"
expect_contains "the old password" "etcdserver: authentication failed" "$(alice get /a/1 2>&1 || true)"
expect_eq "the new password works" $'/a/1\nx' "$(ctl --user alice:other get /a/1)"
expect_eq "revoke a permission" "Permission of key /own is revoked from role readers" "$(root role revoke-permission readers /own)"
expect_contains "write after the revocation" "etcdserver: permission denied" "$(ctl --user alice:other put /own 3 2>&1 || true)"
expect_eq "delete the role" "Role readers deleted" "$(root role delete readers)"
expect_contains "without the role" "etcdserver: permission denied" "$(ctl --user alice:other get /a/1 2>&1 || true)"
expect_eq "disable" "Authentication Disabled" "$(root auth disable)"
expect_eq "anonymous read after disabling" $'/b/1\ny' "$(ctl get /b/1)"

if [ $# -gt 2 ]; then
  for tool in etcdctl "${@:3}"; do
    version=$("$tool" version 2> /dev/null | sed -n 's/^etcdctl version: //p')
    for scheme in "" http://; do
      urls="${scheme}127.0.0.1:${client[1]},${scheme}127.0.0.1:${client[2]}"
      try() { timeout 20 "$tool" --endpoints "$urls" "$@" 2>&1 || echo "failed with $?"; }
      expect_eq "$version, $urls: put" "OK" "$(try put v "$version" | tail -n 1)"
      expect_eq "$version, $urls: get" "$version" "$(try get v --print-value-only | tail -n 1)"
      for call in "endpoint status" "endpoint status --cluster" "endpoint hashkv" "endpoint health" "defrag" "member list" "lease grant 60"; do
        # shellcheck disable=SC2086
        expect_eq "$version, $urls: $call" "" "$(try $call | grep -iE 'fail|error|unhealthy' || true)"
      done
    done
  done
fi
finish
