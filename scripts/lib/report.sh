# Sourced by stages.sh: reads the log of a stage, and says how it went.
# shellcheck shell=bash

logs=$PWD/target/test-logs
# What the stages count that do not count tests.
declare -A counts=([seeds]=seeds [sim]=seeds [cluster]=seeds [groups]=seeds [shares]=seeds [tiered]=seeds [transactions]=seeds [compaction]=seeds [differential]=seeds [flips]=flips [clients]=checks [fixtures]=suites [ecosystem]=checks [console]=checks [package]=checks)

# tally STAGE: how many passed, failed and were skipped. The harness reports a test that skips itself as passed; its line in
# the list of skips ends with a tab and its name.
tally() {
    awk -v skips="$logs/$1.skipped" '
        FILENAME == skips { if (split($0, field, "\t") < 2) s++; else if (!seen[field[2]]++) { s++; p-- }; next }
        /^test result: / { p += $4; f += $6; s += $8 }
        /^skip / { s++ }
        /^[0-9]+ runs, [0-9]+ violations$/ { p += $1 - $3; f += $3 }
        END { print p + 0, f + 0, s + 0 }' "$logs/$1.log" "$logs/$1.skipped"
}

# skips_of STAGE: a line for each. Ignored tests that a quiet run only counts get one together.
skips_of() {
    cut -f 1 "$logs/$1.skipped" | sort -u
    awk '
        sub(/^skip /, "") { print; next }
        /^test result: / { unnamed += $8 }
        /^test / && sub(/ \.\.\. ignored/, ": ignored") { print substr($0, 6); unnamed-- }
        END { if (unnamed > 0) print unnamed " unnamed tests: ignored" }' "$logs/$1.log"
}

# unexpected_skips STAGE: an error for each.
unexpected_skips() {
    local skip stage pattern
    skips_of "$1" | while IFS= read -r skip; do
        while read -r stage pattern; do
            # shellcheck disable=SC2053 # It is a pattern.
            [[ $stage != "$1" || $skip != $pattern ]] || continue 2
        done <tests/expected-skips.txt
        echo "error: tests/expected-skips.txt does not list: $1 $skip"
    done
}

# seeds_searched LOG: a canary that its known seeds miss tries all from 1 to the one that it prints.
seeds_searched() {
    awk '/^new line for canary-seeds.txt: / { seeds += $NF } END { print seeds + 0 }' "$1"
}

# print_line NAME VERDICT SECONDS CPU [SUMMARY]
print_line() {
    printf '%-12s %-6s %4d s %5d CPU s  %s\n' "$@"
}

# announce_failures STAGE: names its first failures as they appear in its log, until this shell ends.
announce_failures() {
    local pid=$BASHPID line
    tail -n +1 -s 0.1 -f --pid "$pid" "$logs/$1.log" | grep -a -m 5 --line-buffered -E '^test .* FAILED$|VIOLATION|^not ok' |
        while IFS= read -r line; do
            printf '%-12s fails: %.200s\n' "$1" "$line"
        done &
}

# report STAGE: settles its verdict, and prints its lines in one write, because other lanes print too.
report() {
    local name=$1 log=$logs/$1.log verdict seconds cpu summary='' good bad left_out unexpected=''
    read -r verdict seconds cpu <"$logs/$name.result"
    read -r good bad left_out < <(tally "$name")
    [[ ${CI:-} != true ]] || unexpected=$(unexpected_skips "$name")
    [[ -z $unexpected ]] || echo "$unexpected" >>"$log"
    [[ $bad == 0 && -z $unexpected ]] || verdict=FAILED
    echo "$verdict $seconds $cpu" >"$logs/$name.result"
    ((good + bad + left_out == 0)) || summary="$good ${counts[$name]:-tests} passed, $bad failed, $left_out skipped"
    [[ $name != canaries ]] || summary+="${summary:+, }$(seeds_searched "$log") seeds searched"
    {
        print_line "$name" "$verdict" "$seconds" "$cpu" "$summary"
        skips_of "$name" | sed 's/^/    skipped: /'
        [[ $verdict != FAILED ]] || tail -n 40 "$log" | cut -c 1-300
    } >"$logs/$name.report"
    cat "$logs/$name.report"
}

# failed_tests STAGE: their names, or nothing unless the stage has ended and these tests are all that went wrong.
failed_tests() {
    [[ $(<"$logs/$1.result") == FAILED* ]] || return 0
    awk '
        /^test [^ ]+ \.\.\. FAILED$/ { names = names " " $2; named++ }
        /^test result: / { counted += $6 }
        /^error: (could not compile|tests\/expected-skips)|process didn.t exit successfully/ { is_more = 1 }
        END { if (named == counted && !is_more) print substr(names, 2) }' "$logs/$1.log"
}
