# What the parts `release` and `arm64` share: the artifacts of one architecture, and tests in namespaces of their own.

# Makes the artifacts unless RELEASE_DIST names them, and sets DIST, ARCH and MACHINE. Usage: prepare_artifacts amd64|arm64
prepare_artifacts() {
    local -A machines=([amd64]=x86_64 [arm64]=aarch64)
    install_packages buildah:buildah curl:curl ip:iproute2 jq:jq man:man-db ps:procps readelf:binutils systemd-analyze:systemd
    install_helm
    [[ -n ${RELEASE_DIST:-} ]] || RELEASE_ARCH=$1 bash .ci/release "$WORK/dist"
    DIST=$(realpath -e "${RELEASE_DIST:-$WORK/dist}")
    export DIST ROOT ARCH=$1 MACHINE=${machines[$1]}
    compgen -G "$DIST/quorate_*_$ARCH.deb" || { echo "$DIST lacks $ARCH; add it with RELEASE_ARCH=$ARCH bash .ci/release" >&2 && exit 2; }
    install_python_packages "$DIST"/quorate_client-*.whl
}

# Runs a script as one test, with its own mounts, network and processes, which end with it. Usage: isolated NAME SCRIPT ARGUMENT...
isolated() {
    check "$1" timeout --signal KILL 600 unshare --mount --net --pid --fork --kill-child --mount-proc \
        bash "$ROOT/tests/conformance/release/isolated.sh" "$@"
}

# Runs each test of installed.sh.
check_installed() {
    local script=$ROOT/tests/conformance/release/installed.sh test
    for test in $(sed -nE 's/^test_(\w+)\(\).*/\1/p' "$script"); do
        isolated "$test" "$script" "$test"
    done
}
