#!/usr/bin/env bash
# Tests the rules of scripts/test and of the cache. Each test gets copies of the scripts in a directory of its own.
# shellcheck disable=SC2016,SC2317 # Stages are passed as text, and functions are called by name.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset RINGFENCE_SKIPS RINGFENCE_CPU_TICKS CARGO_TARGET_DIR CARGO_BUILD_BUILD_DIR
export CI=true CARGO_TERM_COLOR=never

# enter_clone NAME
enter_clone() {
    mkdir -p "$base/$1/tests"
    cd "$base/$1"
    cp -r "$root/scripts" .
    printf '%s\n' '# A reason.' 'demo listed: *' >tests/expected-skips.txt
    source scripts/lib/common.sh
}

fails() {
    ! "$@"
}

# stage NAME COMMANDS: runs scripts/test with these commands as that stage.
stage() {
    echo "need_rust() { :; }; perform() { $2; }" >>scripts/lib/stages.sh
    bash scripts/test "$1" | tee shown
}

test_only_listed_skips_pass_in_ci() {
    local skip ignored='echo "test result: ok. 0 passed; 0 failed; 1 ignored;"'
    for skip in 'skipped NAME why' 'printf "NAME: why\tthread\n" >>"$RINGFENCE_SKIPS"' 'echo "skip NAME: why"' \
        "echo 'test NAME ... ignored, why'; $ignored"; do
        stage demo "${skip/NAME/listed}"
        tail -n 1 shown | grep ' passed, 0 failed, 1 skipped$'
        fails stage demo "${skip/NAME/other}"
        grep 'does not list: demo other: ' shown
    done
    fails stage demo "$ignored"
    fails stage run 'skipped listed why'
    CI='' stage demo 'skipped other why'
}

test_a_line_shows_cpu_time_and_searched_seeds() {
    stage canaries 'printf "new line for canary-seeds.txt: A %s\n" 30 12; echo $((700 * $(getconf CLK_TCK))) >>"$RINGFENCE_CPU_TICKS"'
    grep -E '^canaries +ok .* 70. CPU s +42 seeds searched$' shown
}

test_a_build_gives_the_ratio_or_ends_the_run() {
    echo 'build_for() { echo $((1000 * $(getconf CLK_TCK))) >>"$RINGFENCE_CPU_TICKS"; }' >>scripts/lib/stages.sh
    stage short build_for
    grep -E "(4.00|3.99) times the test build's" shown
    echo 'build_for() { false; }' >>scripts/lib/stages.sh
    fails stage short true
}

test_a_failure_is_shown_while_its_stage_and_others_still_run() {
    local until_shown='until grep -q "$1" shown; do sleep 0.1; done'
    echo "build_for() { :; }; need_rust() { :; }; await() { $until_shown; }" >>scripts/lib/stages.sh
    echo 'perform() { case $1 in
        models) echo "test a::b ... FAILED" && await "^models  *fails: test a::b" && false ;;
        demo) await "^models  *FAILED" ;;
    esac; }' >>scripts/lib/stages.sh
    fails timeout 20 bash scripts/test demo models >shown
    grep '^demo  *ok' shown
}

test_only_what_failed_is_repeated() {
    local one_fails='printf "test a::b ... FAILED\ntest result: FAILED. 7 passed; 1 failed; 0 ignored;\n"'
    local list='echo "$1:$RINGFENCE_TESTS" >>repeated'
    stage run true
    fails stage demo false
    fails stage unit "$one_fails"
    fails stage models "$one_fails; echo \"process didn't exit successfully\""
    echo 'build_for() { :; }' >>scripts/lib/stages.sh
    stage failed "$list"
    [[ $(sort repeated | xargs) == 'demo: models: unit:a::b' ]]
    stage failed false | grep 'no stage has failed'
}

test_the_index_names_every_script() {
    local script
    for script in scripts/* scripts/lib/*; do
        [[ -d $script || $script == */README.md ]] || grep -F "\`${script#scripts/}\`" scripts/README.md
    done
}

test_a_client_that_does_not_compile_fails() {
    local tool
    cp -r "$root/tests/clients" tests
    echo 'create_venv() { :; }' >>scripts/lib/common.sh
    mkdir bin
    for tool in kcat python3 node npm go mvn javac jar; do
        printf '#!/bin/sh\necho v99\n[ "%s $1" != "$BROKEN" ]\n' "$tool" | install /dev/stdin "bin/$tool"
    done
    PATH=$PWD/bin:$PATH
    BROKEN='go build' fails scripts/clients setup
    BROKEN='javac -J-XX:TieredStopAtLevel=1' fails scripts/clients setup
    BROKEN='mvn -q' scripts/clients setup | grep '^skipped: java'
}

test_an_old_tool_is_refused() {
    mkdir bin
    printf '#!/bin/sh\necho "$VERSION"\n' | install /dev/stdin bin/mvn
    PATH=$PWD/bin:$PATH
    VERSION='Apache Maven 3.10.0' need_recent mvn
    VERSION='Apache Maven 4.0.0' need_recent mvn
    VERSION='' fails need_recent mvn
    VERSION='Apache Maven 3.9.11' fails need_recent mvn 2>&1 | grep 'install Maven 3.10 or newer'
}

fill() {
    echo >>"$base/fills"
    mkdir "$1/part" && eval "${midway:-}" && touch "$1/whole"
}

# install_tool INPUTS
install_tool() {
    cached "$PWD/target/tool" "$1" fill && [[ -e target/tool/whole ]]
}

test_clones_install_once_for_the_same_inputs() {
    midway='sleep 0.2' install_tool 1 &
    enter_clone second
    midway='sleep 0.2' install_tool 1
    wait $!
    [[ $(wc -l <"$base/fills") == 1 ]]
    install_tool 2
    [[ $(wc -l <"$base/fills") == 2 ]]
}

test_an_unfinished_installation_is_repeated() {
    midway=false fails install_tool 1
    (midway='kill -KILL $BASHPID' install_tool 1) || true
    [[ ! -e target/tool ]]
    install_tool 1
}

test_old_installations_go() {
    local version
    for version in 1 2 3 4 5; do
        install_tool "$version"
    done
    [[ $(find "$RINGFENCE_CACHE" -name whole | wc -l) == "$cache_versions" ]]
    find "$RINGFENCE_CACHE" -name '*.done' -exec touch -d '1 year ago' {} +
    cached "$PWD/target/other" '' fill
    [[ $(find "$RINGFENCE_CACHE" -name whole | wc -l) == 1 ]]
}

test_without_a_cache_all_stays_in_target() {
    unset RINGFENCE_CACHE
    enter_clone second
    install_tool 1
    [[ $(realpath target/tool) == "$(realpath target)"/* ]]
}

# crate DIRECTORY NAME [LINE]...
crate() {
    mkdir -p "$1/src"
    printf '%s\n' '[package]' "name = '$2'" "edition = '2024'" "${@:3}" >"$1/Cargo.toml"
    # So old that cargo would accept a cached build of it.
    touch -d '1 year ago' "$1/src/lib.rs"
}

# compiles CLONE CRATES: whether a new clone compiles just these.
compiles() {
    enter_clone "$1"
    crate . ringfence-toy '[dependencies]' "other.path = '$base/other'" '[workspace]'
    restore_dependencies
    cargo build --offline 2>&1 | tee shown
    save_dependencies
    [[ $(awk '$1 == "Compiling" { print $2 }' shown | xargs) == "$2" ]]
}

test_a_second_clone_compiles_only_its_own_crates() {
    crate "$base/other" other
    compiles first 'other ringfence-toy'
    compiles second ringfence-toy
    truncate -s 10240 "$(dependency_archive)"
    compiles damaged 'other ringfence-toy'
    compiles repaired ringfence-toy
}

# features [OPTION]...: each crate of that part of the test build, with its features.
features() {
    cargo tree "${test_build[@]}" --prefix none --no-dedupe --format '{p} {f}' "$@" | sort -u
}

test_the_tests_of_the_tools_compile_no_crate_again() {
    cd "$root"
    source scripts/lib/stages.sh
    features >"$base/all"
    features "${tools_only[@]}" >"$base/tools"
    grep ringfence-core "$base/tools"
    fails grep -vxFf "$base/all" "$base/tools"
}

passed=0 failed=0 verdict=ok
for test in $(compgen -A function test_); do
    base=$work/$test
    export RINGFENCE_CACHE=$base/cache
    # As a job, because `set -e` is off within a condition.
    (
        enter_clone first
        set -x
        "$test"
    ) >"$work/log" 2>&1 &
    if wait $!; then
        echo "ok ${test#test_}"
        passed=$((passed + 1))
    else
        tail -n 30 "$work/log" | sed 's/^/    /'
        echo "not ok ${test#test_}"
        failed=$((failed + 1)) verdict=FAILED
    fi
done
echo "test result: $verdict. $passed passed; $failed failed;"
((failed == 0))
