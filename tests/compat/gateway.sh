#!/usr/bin/env bash
# Tests the `etcd` binary's JSON gateway and TLS with curl, the Python package etcd3gw, etcdctl and openssl.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 ETCD" >&2; exit 64; }
etcd=$(realpath "$1")
# shellcheck source=tools/testkit/testkit.sh
. "$(dirname "$0")/../../tools/testkit/testkit.sh"
python3 -m venv "$dir/venv"
"$dir/venv/bin/pip" -q --disable-pip-version-check install etcd3gw==2.7.0

# start NAME SCHEME FLAG...: starts a single member, and sets $port to its client port.
start() {
  local peer_url
  port=$(free_port)
  peer_url=$2://127.0.0.1:$(free_port)
  start_member "$1" "$2://127.0.0.1:$port" "$peer_url" "$1=$peer_url" "$etcd" "${@:3}"
  wait_for grep -qs 'ready to serve client requests' "$dir/$1.log" || abort "$1 did not start"
}

start plain http
url="http://127.0.0.1:$port"
post() { curl -sS "$url/v3/$1" -d "$2"; }
expect_contains "put" '"revision":"2"' "$(post kv/put '{"key":"Zm9v","value":"YmFy"}')"
expect_contains "get" '"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}],"count":"1"' "$(post kv/range '{"key":"Zm9v"}')"
expect_eq "over HTTP/2" "2" "$(curl -sS --http2-prior-knowledge -o /dev/null -w '%{http_version}' "$url/v3/kv/range" -d '{"key":"Zm9v"}')"
expect_eq "error response" '{"code":3,"error":"etcdserver: key is not provided","message":"etcdserver: key is not provided"} 400' \
  "$(curl -sS -w ' %{http_code}' "$url/v3/kv/range" -d '{}' | sed 's/"error":\("[^"]*"\),"code":3/"code":3,"error":\1/')"
expect_contains "the /v3beta prefix" '"count":"1"' "$(curl -sS "$url/v3beta/kv/range" -d '{"key":"Zm9v"}')"
expect_contains "lock and unlock" '"key":"' "$(post lock/lock '{"name":"bG9jaw=="}')"
expect_contains "watch" '"events":[{"kv":{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}]' \
  "$(curl -sS -m 2 "$url/v3/watch" -d '{"create_request":{"key":"Zm9v","start_revision":"1"}}' 2> /dev/null || true)"
expect_contains "CORS" 'access-control-allow-origin: *' "$(curl -sSi -X OPTIONS "$url/v3/kv/put" | tr '[:upper:]' '[:lower:]')"
expect_eq "health" '{"health":"true","reason":""}' "$(curl -sS "$url/health")"
expect_eq "readyz" $'[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok' "$(curl -sS "$url/readyz?verbose")"
expect_contains "metrics" "etcd_network_client_grpc_received_bytes_total" "$(curl -sS "$url/metrics")"
expect_contains "metrics as text" "text/plain; version=0.0.4" "$(curl -sSi "$url/metrics" | tr '[:upper:]' '[:lower:]' | grep content-type)"

expect_contains "etcd3gw" "16 passed" "$("$dir/venv/bin/python" - "$port" <<'P' 2>&1 || true
import sys, threading, time
import etcd3gw
from etcd3gw import client as c
passed = 0
def check(name, condition):
    global passed
    if condition: passed += 1
    else: print("failed:", name)
e = etcd3gw.client(host="127.0.0.1", port=int(sys.argv[1]), api_path="/v3/")
check("status", e.status()["version"].startswith("3.7"))
check("members", len(list(e.members())) == 1)
check("put", e.put("a", "1"))
check("get", e.get("a") == [b"1"])
check("create", e.create("b", "1") and not e.create("b", "2"))
check("replace", e.replace("b", "1", "3") and e.get("b") == [b"3"])
check("get_prefix", len(e.get_prefix("a")) == 1)
check("metadata", e.get("a", metadata=True)[0][1]["version"] == "1")
check("delete", e.delete("b") and e.get("b") == [])
lease = e.lease(ttl=60)
check("lease", e.put("l", "1", lease=lease) and lease.keys() == [b"l"])
check("ttl", 0 < lease.ttl() <= 60)
check("refresh", lease.refresh() == 60)
check("revoke", lease.revoke() and e.get("l") == [])
lock = e.lock("x", ttl=10)
check("lock", lock.acquire())
check("release", lock.release())
events, cancel = e.watch("w")
got = []
reader = threading.Thread(target=lambda: got.append(next(events)), daemon=True)
reader.start(); time.sleep(0.5)
e.put("w", "seen"); reader.join(20); cancel()
check("watch", got and got[0]["kv"]["value"] == b"seen")
print(passed, "passed")
P
)"

cd "$dir"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key -out ca.pem -days 2 -subj /CN=ca 2> /dev/null
printf 'subjectAltName=DNS:localhost,IP:127.0.0.1' > names
sign() { # FILE CN
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$1.key.new" -out "$1.csr" -subj "/CN=$2" 2> /dev/null
  openssl x509 -req -in "$1.csr" -CA ca.pem -CAkey ca.key -CAcreateserial -out "$1.pem.new" -days 2 -extfile names 2> /dev/null
  mv "$1.key.new" "$1.key"; mv "$1.pem.new" "$1.pem"
}
sign server server; sign client root
start secure https \
  --cert-file server.pem --key-file server.key --trusted-ca-file ca.pem --client-cert-auth \
  --peer-cert-file server.pem --peer-key-file server.key --peer-trusted-ca-file ca.pem --peer-client-cert-auth
ctl() { etcdctl --endpoints "https://127.0.0.1:$port" --cacert ca.pem "$@"; }
client_cert=(--cert client.pem --key client.key)
expect_eq "etcdctl put over TLS" "OK" "$(ctl "${client_cert[@]}" put a 1)"
expect_eq "etcdctl get over TLS" $'a\n1' "$(ctl "${client_cert[@]}" get a)"
expect_contains "without a certificate" "Error" "$(ctl --command-timeout=3s get a 2>&1 || true)"
expect_contains "curl over TLS" '"value":"MQ=="' "$(curl -sS --cacert ca.pem --cert client.pem --key client.key "https://localhost:$port/v3/kv/range" -d '{"key":"YQ=="}')"
handshake() { openssl s_client -connect "127.0.0.1:$port" -CAfile ca.pem -cert client.pem -key client.key "$@" < /dev/null 2>&1; }
expect_contains "ALPN" "ALPN protocol: h2" "$(handshake -alpn h2)"
expect_contains "TLS 1.3" "TLSv1.3" "$(handshake -tls1_3)"
expect_contains "TLS 1.2" "TLSv1.2" "$(handshake -tls1_2)"
expect_contains "no TLS 1.1" "lert" "$(handshake -tls1_1 -cipher 'ALL:@SECLEVEL=0' || true)"
sign server second
expect_contains "certificate rotation" "CN = second" "$(handshake | sed 's/CN=/CN = /')"
expect_eq "etcdctl after the rotation" $'a\n1' "$(ctl "${client_cert[@]}" get a)"
finish
