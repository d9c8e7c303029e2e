# Makes the certificates of `urls.rs` in the current folder. All servers and the client have the key `key`.
set -eu
cat >ca.cnf <<END
[ca]
default_ca = own
[own]
database = index
serial = serial
crlnumber = serial
new_certs_dir = .
default_md = sha256
default_days = 2
default_crl_days = 2
unique_subject = no
policy = policy
[policy]
commonName = supplied
END
: >index
echo 10 >serial

# Usage: issue NAME KEY COMMON_NAME ISSUER EXTENSIONS [FLAG...]. Without extensions, the version is 1.
issue() {
    name=$1 key=$2 subject=$3 issuer=$4 extensions=$5
    shift 5
    [ -f "$key" ] || openssl ecparam -genkey -noout -name prime256v1 -out "$key"
    openssl req -new -key "$key" -subj "/CN=$subject" -out request
    printf '%s\n' $extensions >extensions
    [ -z "$extensions" ] || set -- "$@" -extfile extensions
    if [ "$issuer" = self ]; then
        set -- "$@" -selfsign -keyfile "$key"
    else
        set -- "$@" -cert "$issuer" -keyfile "$issuer.key"
    fi
    openssl ca -config ca.cnf -batch -notext -in request -out "$name" "$@"
}
authority=basicConstraints=critical,CA:TRUE
names=subjectAltName=DNS:localhost
past="-startdate 20200101000000Z -enddate 20200102000000Z"

issue ca ca.key ca self $authority
issue system system.key system self $authority
issue impostor impostor.key ca self $authority
issue old-ca old-ca.key old-ca self $authority $past
issue narrow-ca narrow-ca.key narrow-ca self "$authority,pathlen:0 nameConstraints=permitted;DNS:example.org"
issue middle middle.key middle ca $authority
issue listless listless.key listless self "$authority keyUsage=keyCertSign"
issue no-ca no-ca.key no-ca ca basicConstraints=CA:FALSE

issue good key any ca $names
issue other-name key localhost ca subjectAltName=DNS:example.org
issue common-name key localhost ca basicConstraints=CA:FALSE
issue version-1 key localhost ca ""
issue self-signed key localhost self $authority
issue public key any system $names
issue forged key any impostor $names
issue forged-1 key localhost impostor ""
issue expired key any ca $names $past
issue for-clients key any ca "$names extendedKeyUsage=clientAuth"
issue client-type key any ca "$names nsCertType=client"
issue of-listless key any listless $names
issue of-old-ca key any old-ca $names
issue outside key db.test narrow-ca basicConstraints=CA:FALSE
issue outside-1 key db.test narrow-ca ""
issue of-no-ca key localhost no-ca ""
issue chained key any middle $names
issue chained-1 key localhost middle ""
issue revoked key any ca $names
issue client key certified ca ""
cat middle >>chained
cat middle >>chained-1
cat no-ca >>of-no-ca
cat old-ca narrow-ca self-signed ca >bundle
as_ca="openssl ca -config ca.cnf -cert ca -keyfile ca.key"
$as_ca -gencrl -crl_lastupdate 20200101000000Z -out crl
$as_ca -gencrl -crl_lastupdate 20900101000000Z -crl_nextupdate 20900102000000Z -out future-crl
openssl ca -config ca.cnf -cert listless -keyfile listless.key -gencrl -out listless-crl
$as_ca -revoke revoked
$as_ca -gencrl >>crl # The older list comes first, and is still current.
$as_ca -revoke ca
$as_ca -gencrl -out root-crl

mkdir -p home/.postgresql
cp system home/.postgresql/root.crt
cp good served
cp key server.key
printf '%s\n' 'localhost:*:other:*:wrong' 'localhost:*:postgres:secret:hunter2+\:' >passwords
chmod -R a+rX .
chmod 600 key server.key passwords
