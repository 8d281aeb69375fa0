#!/bin/bash
# Generates the other files in this directory with OpenSSL 3.0: certificates that rustls does not support, keys
# that ring does not read, and a version 1 revocation list. Each NAME.pem contains a certificate and its key.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
ec() { echo "-algorithm EC -pkeyopt ec_paramgen_curve:$1"; }
# issue NAME KEY_OPTIONS REQ_OPTIONS...
issue() {
  openssl genpkey -quiet $2 -out "$work/$1.key"
  openssl req -x509 -config /dev/null -key "$work/$1.key" -subj "/CN=$1" -days 36500 "${@:3}" -out "$1.pem"
  cat "$work/$1.key" >> "$1.pem"
}
ca="-addext basicConstraints=critical,CA:TRUE"
host="-addext subjectAltName=IP:127.0.0.1"
issue ca "$(ec P-256)" $ca
issue p521-ca "$(ec P-521)" $ca
issue good "$(ec P-256)" $host -CA ca.pem
issue below-p521 "$(ec P-256)" $host -CA p521-ca.pem
issue version-1 "$(ec P-256)" -CA ca.pem
issue sha1 "$(ec P-256)" $host -CA ca.pem -sha1
issue sha512 "$(ec P-256)" $host -CA ca.pem -sha512
issue p521 "$(ec P-521)" $host -CA ca.pem
issue explicit-curve "$(ec P-256) -pkeyopt ec_param_enc:explicit" $host -CA ca.pem
issue rsa-1024 "-algorithm RSA -pkeyopt rsa_keygen_bits:1024" $host -CA ca.pem
issue critical "$(ec P-256)" $host -CA ca.pem -addext 1.2.3.4=critical,DER:0500
{
  openssl ec -in good.pem -no_public
  openssl ec -in good.pem -no_public | openssl pkey
  openssl ec -in good.pem -param_enc explicit
  openssl ec -in good.pem -conv_form compressed
} > incomplete.key
touch "$work/index"
printf '[ca]\ndefault_ca=x\n[x]\ndatabase=%s/index\ndefault_md=sha256\n' "$work" > "$work/config"
openssl ca -config "$work/config" -cert ca.pem -keyfile ca.pem -revoke good.pem
openssl ca -config "$work/config" -cert ca.pem -keyfile ca.pem -gencrl -crldays 36500 -out version-1.crl
