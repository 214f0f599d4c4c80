#!/usr/bin/env bash
# A real kube-apiserver keeps its events in a second namespace, and writes and watches them while that namespace moves to other nodes.
set -euo pipefail
[ $# = 2 ] || { echo "usage: $0 CONCUR KUBE_APISERVER" >&2; exit 64; }
concur=$(realpath "$1")
apiserver=$(realpath "$2")
# shellcheck source=tools/testkit/testkit.sh
. "$(dirname "$0")/../../tools/testkit/testkit.sh"

# Each node has its own loopback address, so that all can bind the namespace's port.
client_port=$(free_port) events_port=$(free_port) api_port=$(free_port)
peers=() initial_cluster="" servers="" event_servers=""
for i in 1 2 3 4 5; do
  peers[i]=http://127.0.0.1:$(free_port)
  initial_cluster+="${initial_cluster:+,}n$i=${peers[i]}"
  servers+="${servers:+,}http://127.0.0.$i:$client_port"
  event_servers+="${event_servers:+;}http://127.0.0.$i:$events_port"
done
for i in 1 2 3 4 5; do start_member "n$i" "http://127.0.0.$i:$client_port" "${peers[i]}" "$initial_cluster" "$concur" serve; done
export CONCUR_ENDPOINTS=$servers CONCUR_TIMEOUT=120s
wait_until_settled "$concur" 127.0.0.{1..5}":$client_port"
"$concur" namespace create events --members n1,n2,n3 --etcd-port "$events_port" --move-interval 15s > /dev/null

openssl genrsa -out "$dir/accounts.key" 2048 2> /dev/null
echo 'secret,admin,admin,system:masters' > "$dir/tokens.csv"
"$apiserver" --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$api_port" --endpoint-reconciler-type none \
  --etcd-servers "$servers" --etcd-servers-overrides "/events#$event_servers" --cert-dir "$dir/certificates" \
  --token-auth-file "$dir/tokens.csv" --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer "https://127.0.0.1:$api_port" \
  --service-account-key-file "$dir/accounts.key" --service-account-signing-key-file "$dir/accounts.key" > "$dir/apiserver.log" 2>&1 &
apiserver_pid=$!
# It would wait for the stopped cluster before it exits.
trap 'kill -9 "$apiserver_pid" 2> /dev/null || true; stop_servers; rm -rf "$dir"' EXIT

curl_api=(curl -sk --noproxy '*' -H 'Authorization: Bearer secret')
events_url=https://127.0.0.1:$api_port/api/v1/namespaces/default/events
is_ready() { "${curl_api[@]}" -f -m 10 "https://127.0.0.1:$api_port/readyz" > /dev/null; }
wait_for is_ready || abort "kube-apiserver did not start"

# create_event NAME: succeeds once the event exists. An attempt that failed may have created it.
create_event() {
  local status
  status=$("${curl_api[@]}" -m 30 -o /dev/null -w '%{http_code}' -H 'Content-Type: application/json' "$events_url" \
    -d "{\"metadata\":{\"name\":\"$1\"},\"involvedObject\":{\"namespace\":\"default\"}}") || true
  attempt_count=$((attempt_count + 1))
  [[ $status = 201 || $status = 409 ]]
}
event_count=0 attempt_count=0
add_event() {
  event_count=$((event_count + 1))
  wait_for create_event "test-$event_count" || abort "an event was not created"
}
count_events() { grep -o '"name": *"test-[0-9]*"' | sort -u | wc -l; }

add_event
"${curl_api[@]}" -N "$events_url?watch=true" > "$dir/watch" &
pids+=($!)
"$concur" requests -n events --writes > "$dir/requests" 2>&1 &
pids+=($!)
"$concur" namespace set events --members n3,n4,n5 > "$dir/move.log" 2>&1 &
move_pid=$!
while kill -0 "$move_pid" 2> /dev/null; do add_event; done
wait "$move_pid" || abort "the namespace did not move"
add_event
echo "$event_count events took $attempt_count attempts"

has_watched_all() { [ "$(count_events < "$dir/watch")" = "$event_count" ]; }
wait_for has_watched_all || true
expect_eq "the watch saw every event" "$event_count" "$(count_events < "$dir/watch")"
expect_eq "the list has every event" "$event_count" "$("${curl_api[@]}" "$events_url" | count_events)"
count_keys() { etcdctl --endpoints "$1" get /registry/events/default/test- --prefix --keys-only | grep -c . || true; }
expect_eq "a new member has every event" "$event_count" "$(count_keys "127.0.0.5:$events_port")"
expect_eq "the default namespace has none" 0 "$(count_keys "127.0.0.1:$client_port")"
expect_eq "a leaver's port is closed" 7 "$(curl -s --noproxy '*' "http://127.0.0.1:$events_port/health" > /dev/null; echo $?)"
expect_contains "usage names the events" /registry/events/ "$("$concur" usage -n events --depth 2)"
shows_event() { add_event && grep -q "txn .* put /registry/events/default/test-$((event_count - 1))\b" "$dir/requests"; }
wait_for shows_event || abort "concur requests did not follow the move"
finish
