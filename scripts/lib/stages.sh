# Sourced by scripts/test: what each of its stages does.
# shellcheck shell=bash

source scripts/lib/common.sh
source scripts/lib/report.sh

# The stage `seeds` runs the first few seeds of each simulator, and the simulator's own stage runs the others.
sim_seeds=334 first_sim_seeds=12
cluster_seeds=400 mode_seeds=100 first_cluster_seeds=4
harsh_seeds=8
# Integration tests that run in simulated time only.
clockless=(model property scenarios)
unit_tests=(--exclude ringfence-bench --lib)
# Unit tests with these names try every step, order or size. The stage `models` runs them, and spares the short tier their time.
exhaustive=(tier::tests::model:: ::frugality:: _every_step _any_step _any_transaction)
# Without the tests' package, the dependencies would get other features. The stage `unit` runs the tests of its library.
tools_only=(--exclude=ringfence-{engine,protocol,client,core,sim,server,broker,harness})
tool_tests=("${tools_only[@]}" --lib --bins -- --skip layers:: --skip sim::model::)

# first_steps [CLIENT]: does what the README begins with: starts a broker, types what it says, and stops it like Ctrl-C.
first_steps() {
    local work port broker status=0
    work=$(mktemp -d)
    port=$(cluster_port)
    RINGFENCE_PROFILE=dev scripts/run --data-dir "$work/data" --journal-bytes 67108864 --native "127.0.0.1:$port" \
        --admin "127.0.0.1:$((port + 1))" --kafka "127.0.0.1:$((port + 2))" --control "127.0.0.1:$((port + 3))" >"$work/shown" 2>&1 &
    broker=$!
    until grep -q '^Ctrl-C stops it' "$work/shown" || ! kill -0 $broker 2>/dev/null; do
        sleep 0.1
    done
    (
        set -e
        eval "$(grep '^    ' "$work/shown")"
    ) >"$work/typed" || status=$?
    (($# == 0)) || "$1" "127.0.0.1:$port" || status=$?
    kill -INT $broker
    wait $broker || status=$?
    cat "$work/shown" "$work/typed"
    grep -qx hello "$work/typed" || status=1
    rm -rf "$work"
    return "$status"
}

examples() {
    local example
    [[ -n ${RINGFENCE_BUILT:-} ]] || cargo build --quiet "${test_build[@]}" --examples || return
    for example in engine/examples/*.rs; do
        "target/debug/examples/$(basename "$example" .rs)" || return
    done
    first_steps target/debug/examples/produce_consume
}

package() {
    need systemd-analyze systemd &&
        { /usr/bin/python3 -c 'import seccomp, yaml' || install_for python3 python3-seccomp python3-yaml; } &&
        cargo package --quiet --locked --workspace --exclude ringfence-tests --allow-dirty --no-verify &&
        RINGFENCE_PROFILE=dev scripts/package && /usr/bin/python3 -B tests/package/check.py
}

need_integration_tools() {
    # A test skips itself when its tool cannot be installed.
    PATH=$PATH:/usr/sbin need mkfs.ext4 e2fsprogs || true
    PATH=$PATH:/usr/sbin need mkfs.xfs xfsprogs || true
    need strace strace || true
    PATH=$PATH:/usr/sbin need ip iproute2 || true
    need openssl openssl || return
    need_etcd || true
    need_prometheus || true
    need_seaweedfs || true
}

integration() {
    local file targets=() status=0
    need_integration_tools || return
    for file in {engine,bench,tests}/tests/*.rs tests/tests/*/main.rs; do
        file=$(basename "${file%/main.rs}" .rs)
        [[ $file == *canaries || " compat ${clockless[*]} " == *" $file "* ]] || targets+=(--test "$file")
    done
    cargo_test "${targets[@]}" || status=$?
    cargo_test --doc && return "$status"
}

models() {
    local status=0
    cargo_test "${clockless[@]/#/--test=}" || status=$?
    cargo_test "${unit_tests[@]}" -- "${exhaustive[@]}" && return "$status"
}

# Private items are documented too, so links to them are valid. The program `ringfence-bench` would overwrite its library.
# With examples, the dependencies have the features that clippy checks them with.
check_rustdoc() {
    RUSTDOCFLAGS='-D warnings -A rustdoc::private-intra-doc-links' cargo doc --quiet "${test_build[@]}" --no-deps \
        --document-private-items --lib --examples --bin '[!r]*' --bin 'ring-*' --bin ringfence
}

# simulate_storage FIRST LAST
simulate_storage() {
    build dev sim && target/debug/sim --seed "$1" --count $(($2 - $1 + 1)) --jobs 2 --quiet --totals --open tests/open-seeds.txt
}

# simulate_clusters FIRST LAST FAULTS [MODE]
simulate_clusters() {
    build dev cluster && target/debug/cluster "${@:4}" --seed "$1" --count $(($2 - $1 + 1)) --faults "$3" --jobs 2
}

first_seeds() {
    local mode status=0
    simulate_storage 1 "$first_sim_seeds" || status=$?
    for mode in '' --groups --transactions --shares --compaction --tiered --mirror; do
        simulate_clusters 1 "$first_cluster_seeds" 12 ${mode:+"$mode"} || status=$?
    done
    return "$status"
}

# other_seeds LAST [MODE]: seeds with 12 faults, which must cross the thresholds of their mode; then some with 40, where faults overlap far more often.
other_seeds() {
    local status=0
    simulate_clusters $((first_cluster_seeds + 1)) "$1" 12 "${@:2}" --require-crossings || status=$?
    simulate_clusters 1001 $((1000 + harsh_seeds)) 40 "${@:2}" && return "$status"
}

# build_for STAGE...: one build for all of them, which then need not wait for cargo. The short tier gets only what it runs.
build_for() {
    local name programs=(--bin={ringfence,sim,cluster,demo})
    [[ -x target/debug/ringfence ]] || echo "compiling; the first time that takes minutes" >&2
    for name in "$@"; do
        [[ " unit seeds run demo " == *" $name "* ]] || programs=(--bins)
    done
    [[ " $* " != *" unit "* ]] || cargo_test --quiet --no-run "${unit_tests[@]}" || return
    [[ " $* " != *" tools "* ]] || cargo_test --quiet --no-run "${tool_tests[@]}" || return
    [[ " $* " != *" integration "* ]] || cargo_test --quiet --no-run --test '*' || return
    [[ " $* " != *" examples "* ]] || programs+=(--examples)
    cargo build --quiet "${test_build[@]}" "${programs[@]}" --test descriptors
}

# perform STAGE
perform() {
    case $1 in
    scripts)
        tests/scripts/check.sh || return
        need shellcheck shellcheck || { skipped scripts "shellcheck is not installed" && return; }
        find scripts -type f ! -name README.md -exec shellcheck -x {} + || return
        shellcheck -x .ci/run packaging/debian/p* packaging/healthcheck tests/clients/groups/member.sh tests/clients/cleaned/read.sh \
            tests/clients/transactions/copier.sh tests/clients/shares/worker.sh tests/scripts/check.sh tests/hosts/*.sh
        ;;
    fmt)
        need_component rustfmt rustfmt && cargo fmt --all --check && cargo fmt --check --manifest-path examples/openraft/Cargo.toml &&
            cargo fmt --check --manifest-path bench/library/Cargo.toml
        ;;
    clippy)
        # --all-targets leaves out a target with `test = false`, even if it is named.
        need_component cargo-clippy clippy && cargo clippy "${test_build[@]}" --all-targets -- -D warnings &&
            cargo clippy "${test_build[@]}" --test compat -- -D warnings
        ;;
    rustdoc) check_rustdoc ;;
    unit) cargo_test "${unit_tests[@]}" -- "${exhaustive[@]/#/--skip=}" ;;
    tools) cargo_test "${tool_tests[@]}" ;;
    integration) integration ;;
    seeds) first_seeds ;;
    sim) simulate_storage $((first_sim_seeds + 1)) "$sim_seeds" ;;
    cluster) other_seeds "$cluster_seeds" ;;
    groups | transactions | compaction) other_seeds "$mode_seeds" "--$1" ;;
    shares) other_seeds $((mode_seeds / 2)) --shares ;;
    tiered) other_seeds $((mode_seeds / 4)) --tiered && simulate_clusters 1 8 12 --tiered --transactions ;;
    mirror) simulate_clusters $((first_cluster_seeds + 1)) $((mode_seeds / 5)) 25 --mirror ;;
    flips) build dev flips && target/debug/flips --every 997 --jobs 2 ;;
    models) models ;;
    canaries) cargo_test --test '*canaries' -- --show-output ;;
    run) first_steps ;;
    demo) RINGFENCE_PROFILE=dev scripts/demo --short ;;
    tutorial) RINGFENCE_PROFILE=dev scripts/tutorial ;;
    examples) examples ;;
    package) package ;;
    clients) scripts/clients test ;;
    fixtures) scripts/fixtures ;;
    ecosystem) scripts/ecosystem ;;
    console) RINGFENCE_PROFILE=dev scripts/console ;;
    differential) scripts/differential && scripts/differential --replicated ;;
    compat) scripts/compat --newest ;;
    esac
}

# measure NAME COMMAND...: leaves its result: the verdict, seconds and CPU seconds. The subshell keeps the lanes' time out.
measure() (
    start=$SECONDS verdict=ok
    export RINGFENCE_CPU_TICKS=$logs/$1.ticks
    : >"$RINGFENCE_CPU_TICKS"
    "${@:2}" || verdict=FAILED
    cpu_ticks "$BASHPID" >>"$RINGFENCE_CPU_TICKS"
    cpu=$(awk -v hz="$(getconf CLK_TCK)" '{ ticks += $1 } END { printf "%.0f", ticks / hz }' "$RINGFENCE_CPU_TICKS")
    echo "$verdict $((SECONDS - start)) $cpu" >"$logs/$1.result"
)

# perform_watched STAGE: with its output in its log.
perform_watched() {
    announce_failures "$1"
    RINGFENCE_SKIPS=$logs/$1.skipped RINGFENCE_TESTS=$(<"$logs/$1.chosen") perform "$1" >>"$logs/$1.log" 2>&1
}

# run_stages STAGE...: leaves each one's log, list of skips and result, and reports it as soon as it ends.
run_stages() {
    local name
    for name in "$@"; do
        measure "$name" perform_watched "$name"
        report "$name"
    done
}
