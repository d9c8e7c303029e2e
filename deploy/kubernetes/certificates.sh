#!/bin/sh
# Creates the certificates and the first token for quorate.yaml in ./quorate-tls, with openssl 3.
# Usage: sh certificates.sh NAMESPACE
#
# They are valid for 90 days. A later run keeps the CAs and the token, and renews the rest.
set -eu
namespace=${1:?usage: sh certificates.sh NAMESPACE}
umask 077
mkdir -p quorate-tls/ca quorate-tls/node quorate-tls/client
cd quorate-tls

key() { # FILE OPTIONS...
    file=$1
    shift
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout "$file-key.pem" \
        -subj "/CN=quorate-${file##*/}" "$@"
}

sign() { # CA FILE USAGE NAMES
    [ -e "ca/$1.pem" ] || key "ca/$1" -x509 -days 3650 -out "ca/$1.pem" \
        -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign
    key "$2" -addext keyUsage=digitalSignature -addext "extendedKeyUsage=$3" -addext "subjectAltName=$4" |
        openssl x509 -req -CA "ca/$1.pem" -CAkey "ca/$1-key.pem" -copy_extensions copy -days 90 -out "$2.pem"
}

pods="DNS:*.quorate-nodes.$namespace.svc"
sign server-ca node/server serverAuth "$pods,DNS:quorate,DNS:quorate.$namespace.svc"
sign peer-ca node/peer serverAuth,clientAuth "$pods"
sign client-ca client/client clientAuth DNS:client
[ -e node/admin.token ] || echo "qt_$(openssl rand -hex 32)" > node/admin.token
cp ca/client-ca.pem ca/peer-ca.pem node/
cp ca/server-ca.pem client/
