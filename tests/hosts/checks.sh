# Sourced by the stages of scripts/hosts, in a guest and outside. The first check that fails ends its stage.
# shellcheck shell=bash
set -euo pipefail
manual_root=$PWD

# check WHAT COMMAND...: shows the command's output only if it fails.
check() {
    local output
    output=$(mktemp)
    if "${@:2}" >"$output" 2>&1 </dev/null; then
        echo "ok $1"
        rm "$output"
    else
        echo "not ok $1"
        tail -n 40 "$output" | cut -c 1-300
        rm "$output"
        exit 1
    fi
}

# block PAGE TEXT: prints the first `sh` or `yaml` block of that page of the manual which has this text.
block() {
    awk -v text="$2" '
        /^ *```/ { if (inside && index(lines, text)) { printf "%s", lines; found = 1; exit }; inside = /```(sh|yaml)/; lines = ""; next }
        { lines = lines $0 "\n" }
        END { exit !found }' "$manual_root/docs/$1" || {
        echo "docs/$1 has no commands with '$2'" >&2
        return 1
    }
}

# manual PAGE TEXT: runs that block as it stands.
manual() {
    local commands
    commands=$(block "$@") && bash -euo pipefail -c "$commands"
}

# eventually COMMAND...: emulation is slow, so the limit is generous.
eventually() {
    local deadline=$((SECONDS + ${patience:-300}))
    until "$@" &>/dev/null; do
        ((SECONDS < deadline)) || break
        sleep 1
    done
    ((SECONDS < deadline)) || "$@"
}

fails() {
    ! "$@"
}

# prints TEXT COMMAND...: whether its output has the text, whatever its status.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    echo "$output"
    [[ $output == *"$1"* ]]
}

# put FIRST LAST: writes these numbers to $topic with a Kafka client. They are their own keys, so they spread over the partitions.
put() {
    paste <(seq "$1" "$2") <(seq "$1" "$2") |
        kcat -P -b "${kafka:-127.0.0.1:9092}" -m 120 -t "${topic:-orders}" -K '\t' -X enable.idempotence=true
}

# has LAST: whether $topic holds each number from 1 to that exactly once.
has() {
    timeout 300 kcat -C -b "${kafka:-127.0.0.1:9092}" -m 120 -t "${topic:-orders}" -e -q | sort -n | diff - <(seq "$1")
}
