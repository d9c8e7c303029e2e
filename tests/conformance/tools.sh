# Functions that install missing tools, for .ci/release, .ci/conformance and its parts. They do not change installed tools.

GO_VERSION=1.27.5
HELM_VERSION=4.2.0
SEAWEEDFS_VERSION=4.18
ZIG_VERSION=0.13.0

say() { printf '\n== %s (%dm%02ds)\n' "$1" $((SECONDS / 60)) $((SECONDS % 60)); }
have() { command -v "$1" >/dev/null 2>&1; }

# Installs the Debian package of each missing program. Usage: install_packages PROGRAM:PACKAGE...
install_packages() {
    local pair missing=()
    for pair; do
        have "${pair%%:*}" || missing+=("${pair#*:}")
    done
    ((${#missing[@]})) || return 0
    if [[ $(id -u) == 0 ]] && have apt-get; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends ca-certificates "${missing[@]}"
    else
        echo "missing packages: ${missing[*]}; install them, or run this as root on Debian or Ubuntu" >&2
        return 1
    fi
}

install_rust() {
    PATH="$HOME/.cargo/bin:$PATH"
    install_packages cc:build-essential curl:curl
    have cargo ||
        curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs |
        sh -s -- -y --profile minimal --no-modify-path
}

# Downloads a Go module and prints its folder. Usage: module_folder MODULE@VERSION
module_folder() {
    (cd / && go mod download "$1" && go list -m -f '{{.Dir}}' "$1")
}

# Puts a Go on PATH that is new enough for the suites. Debian's is too old, even to switch to another by itself, but it
# can download a newer one as a module and verify its checksum.
install_go() {
    export GOTOOLCHAIN=local GOWORK=off
    local folder=$TOOLS/go$GO_VERSION module
    if [[ ! -d $folder ]]; then
        install_packages go:golang-go
        printf '%s\n' "go${GO_VERSION%.*}" "$(go env GOVERSION)" | sort -CV && return 0
        module=$(module_folder "golang.org/toolchain@v0.0.1-go$GO_VERSION.$(go env GOHOSTOS)-$(go env GOHOSTARCH)")
        rm -rf "$folder.new"
        cp -r --no-preserve=mode "$module" "$folder.new"
        # A module cannot contain executable files, or files named go.mod.
        chmod -R +x "$folder.new/bin" "$folder.new/pkg/tool"
        find "$folder.new" -name _go.mod -execdir cp _go.mod go.mod ';'
        mv "$folder.new" "$folder"
    fi
    unset GOROOT
    PATH="$folder/bin:$PATH"
}

# Installs a package of conda-forge into the folder $TOOLS/NAME-VERSION. Usage: install_from_conda_forge NAME VERSION [OPTION...]
install_from_conda_forge() {
    [[ ! -d $TOOLS/$1-$2/bin ]] || return 0
    have micromamba || { echo "micromamba is missing; install it, so that $1 can come from conda-forge" >&2 && return 1; }
    micromamba create --yes --quiet --prefix "$TOOLS/$1-$2" --override-channels --channel conda-forge "${@:3}" "$1=$2"
}

install_helm() {
    have helm || install_from_conda_forge kubernetes-helm "$HELM_VERSION"
    PATH=$PATH:$TOOLS/kubernetes-helm-$HELM_VERSION/bin
}

# Lets cargo build for aarch64-unknown-linux-musl. Debian's and Ubuntu's cross compiler knows only glibc's headers, which
# -nostdinc hides. Zig's package has those of musl and Linux; Rust brings musl itself.
install_arm_compiler() {
    install_packages aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu
    install_from_conda_forge zig "$ZIG_VERSION" --no-deps
    local folder flags=-nostdinc
    for folder in "$TOOLS/zig-$ZIG_VERSION"/lib/zig/libc/include/{aarch64-linux-musl,generic-musl,aarch64-linux-any,any-linux-any} \
        "$(aarch64-linux-gnu-gcc -print-file-name=include)"; do
        flags+=" -isystem $folder"
    done
    export {CC_aarch64_unknown_linux_musl,CARGO_TARGET_AARCH64_UNKNOWN_LINUX_MUSL_LINKER}=aarch64-linux-gnu-gcc
    export AR_aarch64_unknown_linux_musl=aarch64-linux-gnu-ar CFLAGS_aarch64_unknown_linux_musl=$flags
}

install_seaweedfs() {
    install_from_conda_forge seaweedfs "$SEAWEEDFS_VERSION"
    export WEED_PROGRAM=$TOOLS/seaweedfs-$SEAWEEDFS_VERSION/bin/weed
}
