# Sourced by the other scripts: installs what a fresh Debian machine lacks, and nothing that is there; and asks servers.
# shellcheck shell=bash

# shellcheck source=scripts/lib/cache.sh
source "$(dirname "${BASH_SOURCE[0]}")/cache.sh"

# is_in_memory DIRECTORY: a broker refuses it, unless its data is disposable.
is_in_memory() {
    [[ $(stat --file-system --format %T "$1" 2>/dev/null) == @(tmpfs|ramfs) ]]
}

[[ -n ${TMPDIR:-} ]] || ! is_in_memory /tmp || export TMPDIR=/var/tmp
# Brokers remember their mounts there, instead of in the user's home.
XDG_STATE_HOME=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")/target/state
export XDG_STATE_HOME
unset STATE_DIRECTORY

# need COMMAND PACKAGE...: makes sure COMMAND exists; installs the packages when root, else says what to type.
need() {
    command -v "$1" >/dev/null || install_for "$@"
}

# need_recent COMMAND: Debian 12's is too old, so this says which version to install.
need_recent() {
    local name oldest question=--version pattern='(^v| |go)([0-9][0-9.]*)'
    case $1 in
    go) name=Go oldest=1.27 question=version ;;
    javac) name=JDK oldest=25 ;;
    mvn) name=Maven oldest=3.10 ;;
    node) name=Node.js oldest=26 ;;
    python3) name=Python oldest=3.15 ;;
    esac
    [[ $("$1" "$question" 2>/dev/null) =~ $pattern ]] && printf '%s\n' "$oldest" "${BASH_REMATCH[2]}" | sort -CV && return
    echo "error: '$1' is missing or too old; install $name $oldest or newer" >&2
    return 1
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

# provide NAME FILE...: links $home/NAME to what `install_NAME DIRECTORY` makes of these files, and logs to $home/NAME.log.
provide() {
    local inputs
    mkdir -p "${home:?}" && inputs=$(cat "${@:2}") && cached "$home/$1" "$inputs" "install_$1" >"$home/$1.log" 2>&1
}

# The status of an installation that cannot fetch what others wrote.
unavailable=69

# provide_or_skip WHAT NAME FILE...: skips WHAT if it is unavailable. Any other failure is in our own code, and ends the script.
provide_or_skip() {
    provide "${@:2}" && return
    if (($? != unavailable)); then
        cat "$home/$2.log" >&2
        echo "not ok $1: it does not build"
        exit 1
    fi
    skipped "$1" "$(grep -m 1 -i error "$home/$2.log" | cut -c 1-200 || echo "see $home/$2.log")"
    return 1
}

# fetch_jars DIRECTORY POM
fetch_jars() {
    echo "fetching the jars of $2" >&2
    # Maven leaves terminal escapes without a newline.
    need_recent mvn && mvn -q -B -f "$2" dependency:copy-dependencies -DoutputDirectory="$1" >&2 && echo >&2
}

# need_jars POM: its dependencies in $home/lib. The path is relative, because it is a part of the key.
need_jars() {
    cached "${home:?}/lib" "$(<"$1")" fetch_jars "$1"
}

# python_version: what an environment depends on.
python_version() {
    python3 -c 'import sys; print(sys.base_prefix, sys.version)' 2>/dev/null
}

# create_venv DIRECTORY ARGUMENT...: a Python environment with what `pip install ARGUMENT...` installs.
create_venv() {
    need_recent python3 && python3 -m venv "$1" && "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
}

# What selects the one development build that all tests share. Its canaries are off until a test switches one on.
test_build=(--locked --workspace --features ringfence-tests/canary)

# build PROFILE PROGRAM...: compiles these programs, unless RINGFENCE_BUILT says that the caller has.
build() {
    local profile=$1 program packages=(--locked) quiet=(--quiet)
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
    if [[ ! -x target/${profile/dev/debug}/$1 ]]; then
        echo "compiling; the first time that takes minutes" >&2
        [[ ! -t 2 ]] || quiet=()
    fi
    if [[ $profile == quick ]]; then
        cargo_quick build "${quiet[@]}" "${packages[@]}" "${@/#/--bin=}" && ln -f "${@/#/target/quick/debug/}" target/quick
    else
        cargo build "${quiet[@]}" "${packages[@]}" --profile "$profile" "${@/#/--bin=}"
    fi
}

# cargo_quick ARGUMENT...: the profile `quick` on the dependencies of the development build, with results in target/quick/debug.
# Cargo shares nothing between profiles, so this passes what differs as settings of `dev`.
cargo_quick() {
    mkdir -p target/quick
    sed -n '/^\[profile.quick.package\]/,/^$/ { s/profile.quick/profile.dev/; p }' Cargo.toml >target/quick/profile.toml
    CARGO_BUILD_BUILD_DIR=$PWD/target CARGO_TARGET_DIR=$PWD/target/quick cargo "$@" --config target/quick/profile.toml
}

# name_commit PROFILE: the next build reports HEAD, even if no code has changed. That rebuilds the broker, so `dev` is spared.
name_commit() {
    [[ $1 != dev && -z ${SOURCE_COMMIT:-} ]] || return 0
    if SOURCE_COMMIT=$(git --git-dir=.git rev-parse HEAD 2>/dev/null); then
        export SOURCE_COMMIT
    fi
}

# cargo_test ARGUMENT...: runs tests of the shared build; only those that RINGFENCE_TESTS names, if it is set.
cargo_test() {
    local names
    read -ra names <<<"${RINGFENCE_TESTS:-}"
    if ((${#names[@]} > 0)); then
        [[ " $* " == *" -- "* ]] || set -- "$@" --
        set -- "$@" --exact "${names[@]}"
    fi
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/scripts/lib/rustc-for-tests} cargo test "${test_build[@]}" --no-fail-fast "$@"
}

# need_rust: cargo in reach, and what it runs besides: a linker, and protoc with its own files for the client of etcd.
need_rust() {
    PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
    if ! command -v cargo >/dev/null; then
        echo "Rust 1.100 or newer is needed and cargo is not in PATH; install it with rustup" >&2
        return 1
    fi
    # For the allocator of rustc, which is faster on huge pages.
    export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
    need cc gcc libc6-dev
    protoc -o /dev/null google/protobuf/descriptor.proto 2>/dev/null ||
        install_for protoc protobuf-compiler libprotobuf-dev
}

# extract_program DIRECTORY PACKAGE PROGRAM
extract_program() (
    echo "fetching $2" >&2
    [[ $(id -u) != 0 ]] || apt_get update -qq >/dev/null
    cd "$1" &&
        apt_get download -qq -o APT::Sandbox::User=root "$2" >/dev/null &&
        dpkg-deb --fsys-tarfile "$2"_*.deb | tar -x "./usr/bin/$3" &&
        rm "$2"_*.deb
)

# unpack PACKAGE PROGRAM: links a program of a Debian package into target/tools/usr/bin, as installing it would start a service.
unpack() {
    local tools=$PWD/target/tools
    cached "$tools/$2" "$(cat /etc/os-release)" extract_program "$@" &&
        mkdir -p "$tools/usr/bin" && ln -sf "$tools/$2/usr/bin/$2" "$tools/usr/bin"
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

# create_conda_env DIRECTORY PACKAGE...: their programs are in DIRECTORY/bin.
create_conda_env() {
    rmdir "$1" && micromamba create --quiet --yes --prefix "$1" -c conda-forge "${@:2}"
}

# need_seaweedfs: an S3 server in reach. Debian has none that is small, and conditional writes are atomic only from 4.18 on.
need_seaweedfs() {
    local prefix=$PWD/target/tools/seaweedfs
    PATH=$PATH:$prefix/bin
    command -v weed >/dev/null && return
    command -v micromamba >/dev/null && cached "$prefix" '' create_conda_env 'seaweedfs>=4.18'
}

# need_component COMMAND COMPONENT: a part of the Rust tool chain that minimal installations lack.
need_component() {
    "$1" --version >/dev/null 2>&1 || rustup component add "$2"
}

# cpu_ticks PID: the CPU time of a process, and of the children that it has waited for.
cpu_ticks() {
    local stat
    read -r stat <"/proc/$1/stat" || return
    read -ra stat <<<"${stat##*) }"
    echo $((stat[11] + stat[12] + stat[13] + stat[14]))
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

# test_cluster DIRECTORY [OPTION]... -- [ARGUMENT]...: three brokers, each with two owners and a connection shard.
test_cluster() {
    # Nobody cuts the power here, and a slow disk shall not make etcd late.
    ETCD_UNSAFE_NO_FSYNC=true RINGFENCE_PROFILE=${test_profile:-dev} scripts/cluster --dir "$1" up 3 --pretend-cores 3 "${@:2}" \
        --set shard.owners.per.drive=2
}

# skipped WHAT WHY: says what cannot be done here, also to scripts/test.
skipped() {
    echo "skipped: $1: $2"
    [[ -z ${RINGFENCE_SKIPS:-} ]] || echo "$1: $2" >>"$RINGFENCE_SKIPS"
}
