#!/bin/sh
# Regenerates the certificates of tls.rs. They are checked in so that the tests do not need OpenSSL. The keys protect nothing.
# Needs openssl and faketime.
set -eu
cd "$(dirname "$0")"
# Valid from long ago, for machines whose clock is behind.
openssl() { faketime 2020-01-01 openssl "$@"; }
days=36500
names=subjectAltName=DNS:localhost,IP:127.0.0.1

# One self-signed certificate for members and clients alike.
openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -days $days -subj /CN=etcd -addext $names

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key -out ca.pem -days $days -subj /CN=ca
echo $names > extensions
# `nobody` has no common name.
for subject in CN=server CN=client CN=app O=nobody; do
  name=${subject#*=}
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$name.key" -out request -subj "/$subject"
  openssl x509 -req -in request -CA ca.pem -CAkey ca.key -CAcreateserial -out "$name.crt" -days $days -extfile extensions
done
rm -f ca.key ca.srl extensions request
