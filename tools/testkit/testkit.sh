# shellcheck shell=bash
# The testkit for Bash scripts: ports, server processes, waiting and counted checks. Source this file.
# It creates the temporary directory $dir. On exit, the script's servers are stopped and the directory is removed.

export ETCDCTL_API=3
dir=$(mktemp -d)
pids=()
passed=0
failed=0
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

# start_cluster SIZE COMMAND...: starts n1, n2 and so on, and waits until n1 serves. Sets $cluster, and the ports ${client[i]} and ${peer[i]}.
start_cluster() {
  local i
  client=() peer=() cluster=""
  for i in $(seq "$1"); do
    client[i]=$(free_port)
    peer[i]=$(free_port)
    cluster+="${cluster:+,}n$i=http://127.0.0.1:${peer[i]}"
  done
  for i in $(seq "$1"); do start_member "n$i" "http://127.0.0.1:${client[i]}" "http://127.0.0.1:${peer[i]}" "$cluster" "${@:2}"; done
  wait_for first_member_serves || abort "the cluster did not start"
}

first_member_serves() {
  local pid
  for pid in "${pids[@]}"; do kill -0 "$pid" 2> /dev/null || abort "a member exited"; done
  etcdctl --endpoints "127.0.0.1:${client[1]}" get ready > /dev/null 2>&1
}

stop_servers() {
  [ ${#pids[@]} -gt 0 ] || return 0
  kill "${pids[@]}" 2> /dev/null || true
  wait "${pids[@]}" 2> /dev/null || true
  pids=()
}

# wait_for COMMAND...: repeats the command until it succeeds. Fails after three minutes.
wait_for() {
  local deadline=$((SECONDS + 180))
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
