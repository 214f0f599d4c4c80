#!/usr/bin/env bash
# Runs the Python and Go examples of docs/reference/etcd.md, Go's mutex in a namespace of each order, and curl with a
# namespace's header and with its port over TLS.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 CONCUR" >&2; exit 64; }
concur=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tools/testkit/testkit.sh
. "$here/../../tools/testkit/testkit.sh"
python3 -m venv "$dir/venv"
"$dir/venv/bin/pip" -q --disable-pip-version-check install aetcd==1.0.0

start_cluster 3 "$concur" serve
export CONCUR_ENDPOINTS=127.0.0.1:${client[1]} CONCUR_TIMEOUT=60s
"$concur" namespace create orders > /dev/null
"$concur" namespace create carts --strategy epaxos --order per-key > /dev/null

# example LANGUAGE: prints the page's block in that language, with the port of this cluster.
example() {
  awk -v fence="\`\`\`$1" '/^```/ { inside = $0 == fence; next } inside' "$here/../../docs/reference/etcd.md" | sed "s/2379/${client[1]}/"
}
# run_go FILE ARGUMENT...: runs a program with the dependencies of the Go client's suite.
run_go() { (cd "$here/clients/go" && go build -o "$dir/program" "$1") && timeout 60 "$dir/program" "${@:2}" 2>&1; }

example python > "$dir/example.py"
example go > "$dir/example.go"
expect_eq "the Python example" book "$(timeout 60 "$dir/venv/bin/python" "$dir/example.py")"
expect_eq "the Go example" lamp "$(run_go "$dir/example.go")"
expect_contains "both wrote to the second namespace" $'book\norder/2  lamp' "$("$concur" get order/ --prefix --namespace orders)"
expect_eq "neither wrote to the default namespace" "" "$(etcdctl --endpoints "$CONCUR_ENDPOINTS" get order/ --prefix)"

expect_eq "a mutex with a total order" locked "$(run_go ./mutex "$CONCUR_ENDPOINTS" orders)"
expect_contains "a mutex with per-key order" "this namespace is ordered per key" "$(run_go ./mutex "$CONCUR_ENDPOINTS" carts)"

"$concur" namespace set orders --reads eventual --allow clients:orders > /dev/null
has_default_level() { [[ $("$concur" get order/1 --namespace orders -o json) == *'"level": "eventual"'* ]]; }
wait_for has_default_level || abort "the namespace's read level was not applied"

get() { curl -sk --noproxy '*' "$@"; }
url=http://$CONCUR_ENDPOINTS
expect_contains "the gateway with the header" Ym9vaw== "$(get -H 'Concur-Namespace: orders' "$url/v3/kv/range" -d '{"key":"b3JkZXIvMQ=="}')"
expect_contains "an unknown namespace" "there is no namespace" "$(get -H 'Concur-Namespace: none' "$url/v3/kv/range" -d '{}')"
expect_contains "a namespace's metrics" "etcd_debugging_mvcc_keys_total 3" "$(get -H 'Concur-Namespace: orders' "$url/metrics")"
expect_contains "a per-key namespace's health" '"true"' "$(get -H 'Concur-Namespace: carts' "$url/health")"
stop_servers

url=https://127.0.0.1:$(free_port) peer_url=http://127.0.0.1:$(free_port) port=$(free_port)
start_member tls "$url" "$peer_url" "tls=$peer_url" "$concur" serve --auto-tls
is_healthy() { [[ $(get "$1/health") == *'"true"'* ]]; }
wait_for is_healthy "$url" || abort "the member did not start"
"$concur" namespace create events --members tls --etcd-port "$port" --endpoints "$url" --insecure-skip-tls-verify > /dev/null
wait_for is_healthy "https://127.0.0.1:$port" || abort "the namespace's port does not serve TLS"
expect_eq "the port refuses plain HTTP" "" "$(get -f "http://127.0.0.1:$port/health" || true)"
expect_contains "its member list" "\"https://127.0.0.1:$port\"" "$(get "https://127.0.0.1:$port/v3/cluster/member/list" -d '{}')"
finish
