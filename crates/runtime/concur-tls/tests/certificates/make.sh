#!/bin/sh
# Generates the certificates that the tests' library cannot: X.509 version 1, P-521, and obsolete keys and signatures.
# They are valid from 2020 to 2120. OpenSSL's `ca` writes version 1 if it is given no extensions.
set -e
cd "$(dirname "$0")"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
: > "$scratch/index"
cat > "$scratch/conf" <<END
[ca]
default_ca = tests
[tests]
database = $scratch/index
new_certs_dir = $scratch
rand_serial = yes
unique_subject = no
policy = any
default_startdate = 20200101000000Z
default_enddate = 21200101000000Z
[any]
commonName = supplied
[authority]
basicConstraints = critical,CA:TRUE
[end]
subjectAltName = DNS:localhost,IP:127.0.0.1
extendedKeyUsage = serverAuth,clientAuth
END

key() { openssl ecparam -name "$1" -genkey -noout -out "$2"; }
request() { openssl req -new -key "$2" -subj "/CN=$1" -out "$scratch/request"; }
authority() { # NAME
  request "$1" "$scratch/$1.key"
  openssl ca -batch -notext -config "$scratch/conf" -selfsign -keyfile "$scratch/$1.key" -md sha256 -extensions authority -in "$scratch/request" -out "$1.pem"
}
sign() { # AUTHORITY NAME KEY HASH OPTIONS...
  by=$1 name=$2 key=$3 hash=$4; shift 4
  request "$name" "$key"
  openssl ca -batch -notext -config "$scratch/conf" -cert "$by.pem" -keyfile "$scratch/$by.key" -md "$hash" -in "$scratch/request" -out "$name.crt" "$@"
}

key prime256v1 "$scratch/authority.key"
authority authority
key prime256v1 first-version.key
sign authority first-version first-version.key sha256
openssl genrsa -out "$scratch/short.key" 1024
sign authority short-key "$scratch/short.key" sha256 -extensions end
key prime256v1 "$scratch/old.key"
sign authority old-hash "$scratch/old.key" sha1 -extensions end

key secp521r1 "$scratch/p521-authority.key"
authority p521-authority
key secp521r1 p521.key
sign p521-authority p521 p521.key sha512 -extensions end
key prime256v1 p256-by-p521.key
sign p521-authority p256-by-p521 p256-by-p521.key sha256 -extensions end
