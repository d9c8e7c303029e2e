# The start of each part's script: source "$(dirname "$0")/../common.sh"
#
# Changes to the part's folder. A part reports each test with `go_test`, `check` or `record`; a failed test does not end
# the script. .ci/conformance reads the reports.
set -euo pipefail
: "${CONFORMANCE_DIR:?run this part through .ci/conformance}"

ETCD_VERSION=v3.7.3
KUBERNETES_VERSION=1.34.3

cd "$(dirname "$0")"
HERE=$PWD
ROOT=$(realpath ../../..)
source ../tools.sh

# WORK is empty at the start of each run; TOOLS is kept.
export WORK=$CONFORMANCE_DIR/${HERE##*/} TOOLS=$CONFORMANCE_DIR/tools
export PATH="$TOOLS/bin:$PATH"
rm -rf "$WORK"
mkdir -p "$WORK" "$TOOLS/bin"

# Usage: record pass|fail|skip|omit NAME
record() { echo "$1 $2" >>"$WORK.results"; }

# Runs a command as one test. Usage: check NAME COMMAND...
check() {
    if "${@:2}"; then record pass "$1"; else record fail "$1"; fi
}

# Prints the names in the part's list of omitted tests. README.md describes the list.
omitted() {
    [[ ! -f $HERE/omitted.txt ]] || awk '/^[^#[:space:]]/ { print $1 }' "$HERE/omitted.txt"
}

omitted | sed '/^?/d; s/^/omit /' >>"$WORK.results"

# Runs `go test` without the omitted tests, and records each test and subtest. Usage: go_test ARGUMENT...
go_test() {
    local skip may_skip log=$WORK/go-test.log
    skip=$(omitted | sed '/^?/d; s|/|$/^|g; s/.*/^&$/' | paste -sd '|')
    may_skip=$(omitted | sed -n 's/^?//p' | paste -sd '|')
    go test -v -vet=off -count=1 -timeout 30m -skip "$skip" "$@" 2>&1 | tee "$log" || record fail "go test ${*: -1}"
    grep -q -e '--- [A-Z]*: ' "$log" || record fail "go test ${*: -1} ran no test"
    sed -nE 's/.*--- (PASS|FAIL|SKIP): ([^ ]+) \(.*/\L\1\E \2/p' "$log" |
        sed -E "s#^skip ($may_skip)\$#omit \\1#" >>"$WORK.results"
}

# Runs only the tests in some files of a package. Usage: go_test_files FOLDER FILE...
go_test_files() {
    local names
    names=$(cd "$1" && sed -nE 's/^func (Test\w+)\(\w+ \*testing\.T\).*/\1/p' "${@:2}" | paste -sd '|')
    go_test -run "^($names)\$" "./$1"
}

# Changes a file with `sed -E`, and fails if nothing changes. Usage: edit FILE SCRIPT
edit() {
    sed -E -i.before "$2" "$1"
    ! cmp -s "$1" "$1.before" || { echo "$2 changes nothing in $1; adapt it to the suite's new version" >&2 && return 1; }
}

# Builds the etcd of go.mod, unless it is up to date. It is not on PATH, where `etcd` is Debian's.
install_etcd() {
    export ETCD_PROGRAM=$TOOLS/etcd-$ETCD_VERSION
    go build -o "$ETCD_PROGRAM" go.etcd.io/etcd/server/v3
}

# Builds the program of .ci/slow, unless SIMULATED_PROGRAM names it. Only that build plays the next release if
# QUORATE_TEST_LEVEL is set.
install_simulated_program() {
    if [[ -z ${SIMULATED_PROGRAM:-} ]]; then
        install_rust
        bash "$ROOT/.ci/slow" --test cluster --no-run
        SIMULATED_PROGRAM=${CARGO_TARGET_DIR:-target}/slow/debug/quorate
    fi
    # A relative path begins at the root of the repository.
    SIMULATED_PROGRAM=$(cd "$ROOT" && realpath -e "$SIMULATED_PROGRAM")
    export SIMULATED_PROGRAM
}

# Installs the programs of the Go package `controlplane`.
# Never start the kubelet that comes with them: it changes kernel settings of the whole machine.
install_kubernetes() {
    install_from_conda_forge kubernetes-server "$KUBERNETES_VERSION"
    export KUBERNETES_PROGRAMS=$TOOLS/kubernetes-server-$KUBERNETES_VERSION/bin
}

# Changes to a writable copy of a Go module, which also has our package `cluster`. Usage: copy_module MODULE@VERSION
copy_module() {
    local module
    module=$(module_folder "$1")
    cp -r --no-preserve=mode "$module" "$WORK/source"
    cp -r "$HERE/../cluster" "$WORK/source/cluster"
    cd "$WORK/source"
}

# Installs packages into the part's own Python. Usage: install_python_packages NAME==VERSION...
install_python_packages() {
    python3 -c 'import ensurepip' 2>/dev/null || install_packages ensurepip:python3-venv
    python3 -m venv "$WORK/python"
    "$WORK/python/bin/pip" install --quiet "$@"
}

# Installs packages for `require` in Node.js. Usage: install_node_packages NAME@VERSION...
install_node_packages() {
    install_packages node:nodejs npm:npm
    npm install --prefix "$WORK" --silent --ignore-scripts "$@"
    export NODE_PATH=$WORK/node_modules
}

# Installs flagd's providers for Python and Node.js.
install_flagd_providers() {
    # Python's needs cachebox 5, which has no wheel for Python 3.15. With this variable, pip builds it.
    install_rust
    PYO3_USE_ABI3_FORWARD_COMPATIBILITY=1 install_python_packages \
        openfeature-provider-flagd==0.6.1 openfeature-flagd-core==2.0.0 openfeature-sdk==0.11.0 grpcio==1.86.1
    install_node_packages @openfeature/flagd-provider@0.16.1 @openfeature/flagd-core@4.0.1 @openfeature/server-sdk@1.23.0 @grpc/grpc-js@1.14.7
}

# Runs each method `test_...` of a file with unittest, and records it. Usage: python_test FILE
python_test() {
    local name
    "$WORK/python/bin/pip" install --quiet "$ROOT/clients/python" # It starts the nodes.
    for name in $(sed -nE 's/^    def (test_\w+).*/\1/p' "$1"); do
        check "$name" env PYTHONPATH="$HERE/../rig" "$WORK/python/bin/python" -B "$1" -k "*.$name"
    done
}

# Copies the dependencies of a Maven project to $WORK/jars, or to another folder there. Usage: install_jars POM [FOLDER]
install_jars() {
    install_packages javac:default-jdk-headless mvn:maven
    mvn --batch-mode --quiet -f "$1" dependency:copy-dependencies -DoutputDirectory="$WORK/${2:-jars}"
}

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 30))
    until "$@"; do
        ((SECONDS < deadline)) || { echo "gave up waiting for: $*" >&2 && return 1; }
        sleep 0.05
    done
}

has_started_or_ended() { grep -qs leader up.out || ! kill -0 "$up" 2>/dev/null; }

# Starts `quorate up` in the current folder, and sets `base` to its base port. All jobs then end with the script.
start_up() {
    trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null' EXIT
    # These ports lie below those of outgoing connections. `up` ends at once if one is taken.
    for _ in 1 2 3; do
        base=$((20000 + RANDOM % 100 * 100))
        "$QUORATE_PROGRAM" up --base-port "$base" >up.out &
        up=$!
        await has_started_or_ended
        ! grep -q leader up.out || break
    done
}

# Whether each node of `start_up` has published its Kafka address.
has_three_brokers() { [[ $(kcat -L -b "127.0.0.1:$((base + 41))") == *' 3 brokers:'* ]]; }
