# Sourced by the other scripts: installs what a fresh Debian machine lacks, and nothing that is there; and asks servers.
# shellcheck shell=bash

# need COMMAND PACKAGE...: makes sure COMMAND exists; installs the packages when root, else says what to type.
need() {
    command -v "$1" >/dev/null || install_for "$@"
}

# apt_get ARGUMENT...: waits for the other stages of scripts/test, where apt-get itself would fail.
apt_get() {
    flock --close /var/lib/apt apt-get "$@"
}

# install_for COMMAND PACKAGE...: the same, when it is known that something is missing.
install_for() {
    local command=$1
    shift
    if [[ $(id -u) != 0 ]] || ! command -v apt-get >/dev/null; then
        echo "'$command' is missing; install it first: apt-get install $*" >&2
        return 1
    fi
    echo "installing $*" >&2
    apt_get update -qq >/dev/null
    DEBIAN_FRONTEND=noninteractive apt_get install -y -qq "$@" >/dev/null
}

# provide NAME FILE...: calls install_NAME, unless that was done in the same way for the same files; whether all is there.
# The caller sets `home` to the directory for installations and their logs.
provide() {
    local name=$1 state
    state=$({ declare -f "install_$name" && cat "${@:2}"; } | sha256sum)
    [[ $(cat "${home:?}/$name.done" 2>/dev/null) != "$state" ]] || return 0
    rm -rf "${home:?}/$name" "$home/$name.done"
    echo "installing clients: $name" >&2
    "install_$name" >"$home/$name.log" 2>&1 && echo "$state" >"$home/$name.done"
}

# create_venv DIRECTORY ARGUMENT...: a Python environment with what `pip install ARGUMENT...` installs.
create_venv() {
    # pip comes with this module, which Debian has in a package of its own.
    { python3 -c 'import ensurepip' || install_for python3 python3 python3-venv; } &&
        python3 -m venv "$1" &&
        "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
}

# What selects the one development build that all tests share. Its canaries are off until a test switches one on.
test_build=(--locked --workspace --features ringfence-tests/canary)

# build PROFILE PROGRAM...: compiles these programs, unless RINGFENCE_BUILT says that the caller has.
build() {
    local profile=$1 program packages=(--locked)
    shift
    [[ -z ${RINGFENCE_BUILT:-} ]] || return 0
    # Only the tests' package brings the simulator along.
    for program in "$@"; do
        case $program in
        ringfence) packages+=(-p ringfence-broker) ;;
        ringfence-bench) packages+=(-p ringfence-bench) ;;
        *) packages+=(-p ringfence-tests) ;;
        esac
    done
    # One small test selects the dependency features of the test build, so nothing is compiled twice.
    [[ $profile != dev ]] || packages=("${test_build[@]}" --test descriptors)
    [[ -x target/${profile/dev/debug}/$1 ]] || echo "compiling; the first time that takes minutes" >&2
    cargo build --quiet "${packages[@]}" --profile "$profile" "${@/#/--bin=}"
}

# cargo_test ARGUMENT...: runs tests of the shared build.
cargo_test() {
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/scripts/rustc-for-tests} cargo test "${test_build[@]}" --no-fail-fast "$@"
}

# need_rust: cargo in reach, and what it runs besides: a linker, and protoc with its own files for the client of etcd.
need_rust() {
    PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
    if ! command -v cargo >/dev/null; then
        echo "Rust 1.90 or newer is needed and cargo is not in PATH; install it with rustup" >&2
        return 1
    fi
    # For the allocator of rustc, which is faster on huge pages.
    export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
    need cc gcc libc6-dev
    protoc -o /dev/null google/protobuf/descriptor.proto 2>/dev/null ||
        install_for protoc protobuf-compiler libprotobuf-dev
}

# unpack PACKAGE PROGRAM...: puts these programs of a Debian package into target/tools, as installing it would start a service.
unpack() {
    local package=$1 tools=$PWD/target/tools
    shift
    echo "fetching $package into target/tools" >&2
    mkdir -p "$tools"
    [[ $(id -u) != 0 ]] || apt_get update -qq >/dev/null
    (cd "$tools" &&
        apt_get download -qq -o APT::Sandbox::User=root "$package" >/dev/null &&
        dpkg-deb --fsys-tarfile "$package"_*.deb | tar -x "${@/#/./usr/bin/}" &&
        rm "$package"_*.deb)
}

# need_etcd: etcd in reach.
need_etcd() {
    PATH=$PATH:$PWD/target/tools/usr/bin
    command -v etcd >/dev/null || unpack etcd-server etcd
}

# need_prometheus: prometheus and promtool in reach. Some releases have a separate package for promtool.
need_prometheus() {
    PATH=$PATH:$PWD/target/tools/usr/bin
    command -v prometheus >/dev/null || unpack prometheus prometheus || return
    command -v promtool >/dev/null && return
    local package=prometheus
    ! apt-cache depends prometheus | grep -w promtool >/dev/null || package=promtool
    unpack "$package" promtool
}

# need_seaweedfs: an S3 server in reach. Debian has none that is small, and conditional writes are atomic only from 4.18 on.
need_seaweedfs() {
    local prefix=$PWD/target/tools/seaweedfs
    PATH=$PATH:$prefix/bin
    command -v weed >/dev/null && return
    command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix "$prefix" -c conda-forge 'seaweedfs>=4.18'
}

# need_component COMMAND COMPONENT: a part of the Rust tool chain that minimal installations lack.
need_component() {
    "$1" --version >/dev/null 2>&1 || rustup component add "$2"
}

# need_semver_checks: installs it into target/tools. Unoptimized: compiling is what takes the time.
need_semver_checks() {
    PATH=$PATH:$PWD/target/tools/bin
    command -v cargo-semver-checks >/dev/null ||
        cargo install --quiet --debug --locked --root target/tools --target-dir target/tools/build cargo-semver-checks@0.46.0 \
            --config=profile.dev.{debug,debug-assertions,overflow-checks}=false --config 'profile.dev.panic="abort"' \
            --config 'profile.dev.package."*".opt-level=0' --config profile.dev.package.trustfall_core.opt-level=1
}

# lower_priority NICE: this shell, which must lead a session, yields the CPU to others.
lower_priority() {
    chrt --idle --pid 0 $$
    echo "$1" 2>/dev/null >/proc/self/autogroup || true
}

# is_open HOST PORT: whether somebody listens there.
is_open() {
    (exec 3<>"/dev/tcp/$1/$2") 2>/dev/null
}

# ask HOST PORT PAGE [CA]: the answer to an HTTP request, over TLS if a CA file is given; nothing when nobody answers.
ask() {
    if [[ -n ${4:-} ]]; then
        printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$3" "$1" |
            timeout 5 openssl s_client -quiet -verify_return_error -CAfile "$4" -connect "$1:$2" 2>/dev/null || true
        return
    fi
    (
        exec 3<>"/dev/tcp/$1/$2"
        printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$3" "$1" >&3
        timeout 1 cat <&3 | tr -d '\0'
    ) 2>/dev/null || true
}

# cluster_port: the first of those that a cluster takes; nobody listens on any.
cluster_port() {
    local first port
    while :; do
        first=$((10000 + RANDOM % 80 * 100))
        for ((port = first; port < first + 40; port++)); do
            ! is_open 127.0.0.1 "$port" || continue 2
        done
        echo "$first"
        return
    done
}

# skipped WHAT WHY: says what cannot be done here, also to scripts/test.
skipped() {
    echo "skipped: $1: $2"
    [[ -z ${RINGFENCE_SKIPS:-} ]] || echo "$1: $2" >>"$RINGFENCE_SKIPS"
}
