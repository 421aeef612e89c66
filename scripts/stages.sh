# Sourced by scripts/test: what each of its stages does.
# shellcheck shell=bash

source scripts/lib.sh

logs=$PWD/target/test-logs
sim_seeds=334
cluster_seeds=400
harsh_seeds=8
# Integration tests that run in simulated time only.
clockless=(model property scenarios)
if [[ -n ${RINGFENCE_QUICK:-} ]]; then
    sim_seeds=12
    cluster_seeds=16
    harsh_seeds=1
fi

# first_steps [CLIENT]: does what the README begins with: starts a broker, types what it says, and stops it like Ctrl-C.
first_steps() {
    local work port broker status=0
    work=$(mktemp -d)
    port=$(cluster_port)
    RINGFENCE_BUILT='' RINGFENCE_PROFILE=dev scripts/run --data-dir "$work/data" --journal-bytes 67108864 --native "127.0.0.1:$port" \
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
    cargo build --quiet --locked --workspace --examples || return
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

integration() {
    local status=0
    # A test skips itself when its tool cannot be installed.
    PATH=$PATH:/usr/sbin need mkfs.ext4 e2fsprogs || true
    PATH=$PATH:/usr/sbin need mkfs.xfs xfsprogs || true
    PATH=$PATH:/usr/sbin need ip iproute2 || true
    need openssl openssl || return
    need_etcd || true
    need_prometheus || true
    local file targets=()
    for file in {engine,bench,tests}/tests/*.rs tests/tests/*/main.rs; do
        file=$(basename "${file%/main.rs}" .rs)
        [[ $file == *canaries || " compat ${clockless[*]} " == *" $file "* ]] || targets+=(--test "$file")
    done
    cargo_test "${targets[@]}" || status=$?
    cargo test --workspace --locked --doc && return "$status"
}

# simulate_clusters SEEDS [MODE]: fixed seeds with 12 faults, then others with 40, where faults overlap far more often.
simulate_clusters() {
    local status=0
    build dev cluster || return
    target/debug/cluster "${@:2}" --seed 1 --count "$1" --faults 12 --jobs 2 || status=$?
    target/debug/cluster "${@:2}" --seed 1001 --count "$harsh_seeds" --faults 40 --jobs 2 && return "$status"
}

# A target directory of its own keeps programs with deliberate bugs from replacing those that other stages run.
canaries() {
    CARGO_BUILD_BUILD_DIR=$PWD/target CARGO_TARGET_DIR=$PWD/target/canaries \
        cargo test --workspace --no-fail-fast --locked --features ringfence-tests/canary --test '*canaries'
}

# perform STAGE
perform() {
    case $1 in
    scripts)
        need shellcheck shellcheck || { skipped scripts "shellcheck is not installed" && return; }
        shellcheck -x scripts/* .ci/run packaging/debian/postinst tests/clients/groups/member.sh tests/clients/cleaned/read.sh \
            tests/clients/transactions/copier.sh
        ;;
    fmt) need_component rustfmt rustfmt && cargo fmt --all --check ;;
    clippy) need_component cargo-clippy clippy && cargo clippy --workspace --all-targets --test compat --locked -- -D warnings ;;
    rustdoc)
        # Private items are documented too, so links to them are valid.
        RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" cargo doc --workspace --no-deps --document-private-items --locked
        ;;
    unit) cargo_test --lib --bins ;;
    integration) integration ;;
    sim) build dev sim && target/debug/sim --seed 1 --count "$sim_seeds" --jobs 2 --quiet --totals --open tests/open-seeds.txt ;;
    cluster) simulate_clusters "$cluster_seeds" ;;
    groups | transactions | compaction) simulate_clusters "$((cluster_seeds / 4))" "--$1" ;;
    flips) build dev flips && target/debug/flips --every 997 --jobs 2 ;;
    models) cargo test --workspace --no-fail-fast --locked "${clockless[@]/#/--test=}" ;;
    canaries) canaries ;;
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
    compat) scripts/compat data ;;
    api) scripts/compat api ;;
    programs) scripts/compat programs ;;
    esac
}

# run_stages STAGE...: leaves each one's log, list of skips, and result: the verdict and the seconds that it took.
run_stages() {
    local name start verdict
    for name in "$@"; do
        start=$SECONDS verdict=ok
        export RINGFENCE_SKIPS=$logs/$name.skipped
        perform "$name" >"$logs/$name.log" 2>&1 || verdict=FAILED
        echo "$verdict $((SECONDS - start))" >"$logs/$name.result"
    done
}
