#!/usr/bin/env bash
# Installs an artifact of $ARCH in $DIST as docs/operations/install.md does, and uses it. Usage: installed.sh TEST
#
# It runs through isolated.sh. So the usual ports are free, and changes of /etc, /usr and /var are discarded.
set -Eeuo pipefail
(($$ == 1)) || { echo "run this through .ci/conformance release" >&2 && exit 2; }
trap '((BASH_SUBSHELL)) || echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR

fails() { ! "$@"; }

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 60))
    until "$@" >await.out 2>&1; do
        ((SECONDS < deadline)) || { tail ./*.out >&2 && return 1; }
        sleep 0.1
    done
}

# Usage: up PROGRAM...
up() {
    "$@" up >up.out 2>&1 &
    await grep leader up.out
}

# Prints the first block of a page that has this language and contains this text. Usage: block PAGE LANGUAGE TEXT
block() {
    awk -v RS='```' -v start="^$2\n" -v text="$3" 'index($0, text) && sub(start, "") { printf "%s", $0; found = 1; exit } END { exit !found }' "$ROOT/$1"
}

# Types the README's commands, and compares their output if it is shown. Revisions and tokens may differ.
quick_start() {
    local text command shown output
    text=$(block README.md console 'quorate kv put')
    while [[ -n $text ]]; do
        command=${text%%$'\n'*}
        shown=$(awk 'NR > 1 && /^\$ / { exit } NR > 1' <<<"$text")
        text=$(awk 'NR > 1 && /^\$ / { rest = 1 } rest' <<<"$text")
        echo "$command"
        output=$(bash -c "${command#'$ '}" </dev/null)
        [[ -z $shown ]] || diff -b <(tr -s 0-9 0 <<<"$shown") <(tr -s 0-9 0 <<<"$output")
    done
}

# Runs the commands of install.md that contain a text, beside the artifacts.
follow_guide() {
    local commands
    commands=$(block docs/operations/install.md sh "$1")
    commands=${commands//'$(dpkg --print-architecture)'/$ARCH}
    commands=${commands//'$(uname -m)'/$MACHINE}
    commands=${commands//docker:\/\/registry.example.com/oci:$PWD}
    (cd "$DIST" && bash -euc "${commands//sudo /}")
}

is_built_for_the_architecture() {
    local -A names=([amd64]=X86-64 [arm64]=AArch64)
    readelf --file-header "$1" | grep "Machine:.*${names[$ARCH]}"
    fails grep -E 'INTERP|\.symtab' <(readelf --wide --program-headers --sections "$1")
    # Kernels for ARM have pages of 4, 16 or 64 KiB.
    [[ $ARCH != arm64 || $(readelf --wide --program-headers "$1" | awk '$1 == "LOAD" { print $NF }' | sort -u) == 0x10000 ]]
}

# Usage: has_programs_and_documents PREFIX
has_programs_and_documents() {
    local program
    for program in quorate quorate-db quorate-archive; do
        [[ $(command -v $program) == "$1/bin/$program" ]]
        is_built_for_the_architecture "$1/bin/$program"
    done
    # `quorate` passes this to `quorate-db`.
    [[ $(quorate outbox status --help) == *--database* ]]
    [[ $(quorate archive run --help) == *--base-every* ]]
    [[ $(MANWIDTH=200 man --pager cat quorate-node) == *initial?cluster* ]]
    [[ $(bash -c "source $1/share/bash-completion/completions/quorate && complete -p quorate") == *_quorate* ]]
    grep -q '^#compdef quorate' "$1"/share/zsh/*/_quorate
    grep -q '^complete -c quorate' "$1/share/fish/vendor_completions.d/quorate.fish"
    has_licences "$1"
    (cd "$1/share/doc/quorate" && ls docs/operations/deploy.md deploy/prometheus/{,db-}alerts.yml examples/sql/cafe.jsonl proto/quorate)
    # It also checks that the units' programs exist.
    systemd-analyze verify --recursive-errors=no quorate{,-relay,-resolver,-archive,-standby}.service
}

has_licences() {
    cmp "$ROOT/LICENSE-APACHE" "$1/share/doc/quorate/LICENSE-APACHE"
    cmp "$ROOT/LICENSE-MIT" "$1/share/doc/quorate/LICENSE-MIT"
    cmp "$DIST"/quorate-*-third-party.txt "$1/share/doc/quorate/third-party.txt"
}

test_the_archive_runs_the_quick_start() {
    # Some distributions have this link.
    rm -rf /usr/local/{,share/}man && mkdir /usr/local/man && ln -s ../man /usr/local/share/man
    follow_guide 'tar -x'
    [[ -L /usr/local/share/man ]]
    follow_guide useradd
    has_programs_and_documents /usr/local
    up quorate
    quick_start
}

install_again() { dpkg --install "$DIST"/quorate_*_"$ARCH".deb; }

# Replaces the shell with the unit's command, as the unit's user. Usage: service [UNIT]
service() {
    local unit=/usr/lib/systemd/system/${1:-quorate}.service user command variables file
    user=$(sed -n 's/^User=//p' $unit)
    read -ra command < <(sed -n 's/^ExecStart=//p' $unit)
    file=$(sed -n 's/^EnvironmentFile=//p' $unit)
    mapfile -t variables < <(sed -n 's/^Environment=//p' $unit; [[ -z $file ]] || cat "$file")
    cd /
    exec env "${variables[@]}" setpriv --reuid "$user" --regid "$user" --init-groups --no-new-privs "${command[@]}"
}

test_the_package_founds_a_cluster_only_on_request_and_a_purge_keeps_the_data() {
    rm -f /etc/dpkg/dpkg.cfg.d/* # Some machines' settings leave out manual pages.
    groupadd --system quorate # An administrator may have prepared it.
    follow_guide 'apt install'
    [[ -z $(dpkg --verify quorate) ]]
    [[ $(dpkg-query --show --showformat '${Architecture}' quorate) == "$ARCH" ]]
    has_programs_and_documents /usr
    [[ $(stat -c '%U:%G %a' /etc/quorate /var/lib/quorate | xargs) == 'root:quorate 750 quorate:quorate 700' ]]
    [[ $(systemctl --root / is-enabled quorate) == disabled ]]
    [[ $( (service) 2>&1) == *'/var/lib/quorate is empty'* ]]
    sed -i 's/^#initial_cluster/initial_cluster/' /etc/quorate/quorate.toml
    [[ $( (service) 2>&1) == *--bootstrap* ]]

    QUORATE_BOOTSTRAP=true service >service.out 2>&1 &
    local node=$!
    await quorate status
    quick_start
    quorate kv put kept before
    # An upgrade keeps the settings, and the node continues.
    install_again
    grep '^initial_cluster' /etc/quorate/quorate.toml
    kill $node
    wait $node

    systemctl --root / enable quorate
    dpkg --purge quorate
    [[ ! -e /usr/bin/quorate && ! -e /etc/quorate/quorate.toml && -z $(find /etc/systemd -name quorate.service) ]]
    install_again
    service >service.out 2>&1 &
    await quorate status
    [[ $(quorate kv get kept) == before ]]
}

# No database listens there, so the programs keep trying.
NO_DATABASE=postgres://shop@127.0.0.1:1/shop

# Usage: serves PORT PATH TEXT
serves() { curl --silent --noproxy '*' "http://127.0.0.1:$1$2" | grep -F "$3"; }

test_the_units_of_the_relay_and_the_resolver_serve_metrics_and_the_node_cannot_read_their_files() {
    follow_guide 'apt install'
    local name
    for name in relay resolver; do
        printf '[[database]]\nname = "shop"\nurl = "%s"\n' $NO_DATABASE >/etc/quorate-db/$name.toml
        service quorate-$name >$name.out 2>&1 &
    done
    await serves 7491 /metrics 'quorate_outbox_relay_active{database="shop"} 0'
    await serves 7492 /metrics 'quorate_resolver_ready{database="shop"} 0'
    fails setpriv --reuid quorate --regid quorate --init-groups cat /etc/quorate-db/relay.toml
}

test_the_units_of_the_archiver_and_the_standby_carry_a_write_and_the_node_cannot_read_their_files() {
    follow_guide 'apt install'
    up quorate
    # systemd creates these.
    install -d -m 0700 -o quorate-archive /var/lib/quorate-{archive,standby}
    local name
    for name in archive standby; do
        echo QUORATE_ARCHIVE=/var/lib/quorate-archive/shop >/etc/quorate-archive/$name.env
    done
    service quorate-archive >archive.out 2>&1 &
    quorate kv put archived yes
    await bash -c 'quorate archive log --from /var/lib/quorate-archive/shop | grep archived || { quorate kv put archived yes && false; }'
    service quorate-standby >standby.out 2>&1 &
    await test -d /var/lib/quorate-standby/state
    fails setpriv --reuid quorate --regid quorate --init-groups cat /etc/quorate-archive/archive.env
}

# This isolation needs no control group, which would outlive a killed test.
buildah() { BUILDAH_ISOLATION=chroot command buildah --root /run/images --runroot /run/buildah --storage-driver vfs "$@"; }

# Creates a container, and sets `container` and `files`. Usage: create IMAGE
create() {
    local archive=("$DIST/$1"-[0-9]*-"$ARCH".oci.tar)
    container=$(buildah from --quiet "oci-archive:${archive[0]}")
    files=$(buildah mount "$container")
    has_licences "$files/usr"
    [[ $(buildah inspect --format '{{.OCIv1.Config.User}}' "$container") == 65532:65532 ]]
    [[ $(buildah inspect --format '{{.OCIv1.OS}}/{{.OCIv1.Architecture}}' "$container") == "linux/$ARCH" ]]
    is_built_for_the_architecture "$files/usr/local/bin/$1"
}

# Runs the image's entry point with these arguments, or else with the image's. `buildah run` alone ignores both.
entry_point() {
    local command
    mapfile -t command < <(buildah inspect "$container" |
        jq -r '.OCIv1.config | (.Entrypoint + if $ARGS.positional == [] then .Cmd else $ARGS.positional end)[]' --args -- "$@")
    buildah run "$container" -- "${command[@]}"
}

# The quick start needs a shell, so its commands run outside of the container.
test_the_image_of_a_node_runs_the_quick_start() {
    create quorate
    PATH=$files/usr/local/bin:$PATH
    up entry_point
    quick_start
}

test_the_image_starts_a_node_that_writes_as_its_user() {
    create quorate
    buildah config --env QUORATE_BOOTSTRAP=true --env QUORATE_INITIAL_CLUSTER=1=127.0.0.1:7411 \
        --env QUORATE_DATA_DIR=/var/lib/quorate/data "$container"
    entry_point >node.out 2>&1 &
    await entry_point kv put greeting hello
    [[ $(stat -c %u "$files/var/lib/quorate/data") == 65532 ]]
    # This needs a temporary file.
    entry_point backup save - >backup.qrb
    "$files/usr/local/bin/quorate" backup verify backup.qrb
    entry_point backup save - --encrypt-to "$("$files/usr/local/bin/quorate" archive keygen backup.key)" >backup.qrb.age
    "$files/usr/local/bin/quorate" backup verify backup.qrb.age --identity backup.key
    grep -q 'BEGIN CERTIFICATE' "$files/etc/ssl/certs/ca-certificates.crt"
    [[ $(stat -c '%g %a' "$files/var/lib/quorate") == '0 770' ]]
}

test_the_image_of_quorate_db_starts_a_relay_that_is_not_ready_without_its_database() {
    create quorate-db
    buildah config --env QUORATE_DATABASE=$NO_DATABASE --env QUORATE_DB_ADMIN_LISTEN=127.0.0.1:7491 "$container"
    entry_point >relay.out 2>&1 &
    await serves 7491 /readyz failing
}

test_the_image_of_the_operator_has_the_resource_of_the_chart() {
    create quorate-operator
    entry_point crd >crd.out
    tar -xOf "$DIST"/quorate-operator-*.tgz --wildcards 'quorate-operator/crds/*' | diff - crd.out
}

# A folder plays the registry.
test_the_guide_gives_each_image_one_name_for_all_architectures() {
    export -f buildah
    follow_guide 'buildah manifest'
    local name index
    for name in quorate quorate-db quorate-operator; do
        index=$(jq -r '.manifests[0].digest | sub(":"; "/")' $name/index.json)
        diff <(jq -r '.manifests[].platform | "\(.os)/\(.architecture)"' "$name/blobs/$index") \
            <(printf '%s\n' "$DIST/$name"-[0-9]*.oci.tar | sed -E 's|.*-(\w+).oci.tar|linux/\1|')
    done
}

test_the_wheel_runs_the_atomic_write_of_the_guide() {
    follow_guide 'tar -x'
    up quorate
    block docs/guides/transaction.md python 'parcels/8' >example.py
    "$WORK/python/bin/python" -I example.py
    [[ $(quorate kv get parcels/8) == 'sent' ]]
    cmp "$ROOT/LICENSE-MIT" "$WORK"/python/lib/*/site-packages/quorate_client-*/licenses/LICENSE-MIT
}

"test_$1"
