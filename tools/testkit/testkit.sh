# shellcheck shell=bash
# The testkit for Bash scripts: ports, server processes, waiting and counted checks. Source this file.
# It creates the temporary directory $dir. On exit, the script's servers are stopped and the directory is removed.

export ETCDCTL_API=3
dir=$(mktemp -d)
pids=()
passed=0
failed=0
timeout_seconds=180
trap 'stop_servers; rm -rf "$dir"' EXIT

# The ports stay reserved while this descriptor is open.
exec {reserved_ports}< <(exec python3 "$(dirname "${BASH_SOURCE[0]}")/testkit.py" "${TESTKIT_PORTS:-20}")

free_port() {
  # Each read consumes exactly five digits and a newline, so subshells can call this concurrently.
  timeout 60 head -c 6 <&"$reserved_ports" || { echo "no reserved port is left; raise TESTKIT_PORTS" >&2; return 1; }
}

# start_member NAME CLIENT_URL PEER_URL INITIAL_CLUSTER COMMAND...: runs the command with etcd's flags. The log is $dir/NAME.log.
start_member() {
  "${@:5}" --name "$1" --data-dir "$dir/$1" --listen-client-urls "$2" --advertise-client-urls "$2" --listen-peer-urls "$3" \
    --initial-advertise-peer-urls "$3" --initial-cluster "$4" >> "$dir/$1.log" 2>&1 &
  pids+=($!)
}

# start_cluster SIZE COMMAND...: starts n1, n2 and so on. Sets $cluster, and the ports ${client[i]} and ${peer[i]}.
# If the command is `concur serve`, it waits until the cluster has settled. Otherwise, as for etcd, it waits until n1 serves.
start_cluster() {
  local i
  client=() peer=() cluster=""
  for i in $(seq "$1"); do
    client[i]=$(free_port)
    peer[i]=$(free_port)
    cluster+="${cluster:+,}n$i=http://127.0.0.1:${peer[i]}"
  done
  for i in $(seq "$1"); do start_member "n$i" "http://127.0.0.1:${client[i]}" "http://127.0.0.1:${peer[i]}" "$cluster" "${@:2}"; done
  if [ "${3:-}" = serve ]; then
    wait_until_settled "$2" "${client[@]/#/127.0.0.1:}"
  else
    wait_for first_member_serves || abort "the cluster did not start"
  fi
}

# wait_until_settled CONCUR ADDRESS...: waits until every node passes /readyz/node, and then until the cluster has settled at each.
wait_until_settled() {
  local address
  for address in "${@:2}"; do wait_for node_is_ready "$address" || abort "the node at $address is not ready"; done
  for address in "${@:2}"; do
    "$1" node list --settled --endpoints "$address" --timeout "$timeout_seconds" --wait-time "$timeout_seconds" > /dev/null 2>> "$dir/settling.log" ||
      abort "the cluster has not settled at $address"
  done
}

node_is_ready() {
  check_members_run
  curl --silent --fail --noproxy '*' --max-time "$timeout_seconds" "http://$1/readyz/node" > /dev/null
}

first_member_serves() {
  check_members_run
  etcdctl --endpoints "127.0.0.1:${client[1]}" get ready > /dev/null 2>&1
}

check_members_run() {
  local pid
  for pid in "${pids[@]}"; do kill -0 "$pid" 2> /dev/null || abort "a member exited"; done
}

stop_servers() {
  [ ${#pids[@]} -gt 0 ] || return 0
  kill "${pids[@]}" 2> /dev/null || true
  wait "${pids[@]}" 2> /dev/null || true
  pids=()
}

# wait_for COMMAND...: repeats the command until it succeeds. Fails after three minutes.
wait_for() {
  local deadline=$((SECONDS + timeout_seconds))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.05
  done
}

# abort MESSAGE: prints the tail of each server's log and exits.
abort() {
  echo "FAILED: $1" >&2
  tail -n 12 "$dir"/*.log >&2
  exit 1
}

# expect_eq NAME EXPECTED ACTUAL
expect_eq() {
  if [ "$2" = "$3" ]; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    printf 'FAILED %s\n  expected: %q\n  actual:   %q\n' "$1" "$2" "$3"
  fi
}

# expect_contains NAME SUBSTRING ACTUAL
expect_contains() {
  if [[ $3 == *"$2"* ]]; then expect_eq "$1" "" ""; else expect_eq "$1" "...$2..." "$3"; fi
}

# Prints the counts, and fails if any check failed.
finish() {
  printf '%d passed, %d failed\n' "$passed" "$failed"
  [ "$failed" = 0 ]
}
