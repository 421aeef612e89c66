#!/usr/bin/env bash
# Runs kcat, which is an old librdkafka, against brokers. It cannot create topics: they appear when it writes.
# shellcheck disable=SC2317 # `check` calls nearly everything here
set -euo pipefail

bootstrap=
phase=all
prefix=
until=
while (($# > 0)); do
    case $1 in
    --bootstrap) bootstrap=$2 ;;
    --phase) phase=$2 ;;
    --prefix) prefix=$2-kcat ;;
    --until) until=$2 ;;
    *)
        echo "unknown option $1" >&2
        exit 2
        ;;
    esac
    shift 2
done
[[ -z ${SUITE_CONF:-} ]] || export KCAT_CONFIG=$SUITE_CONF
kept=300
brief='%o|%k|%s\n'
failed=0
exec 3>&1 # what `check` does not catch

kc() {
    timeout 150 kcat -b "$bootstrap" -m 60 "$@"
}

# produce TOPIC [OPTION]...: lines `key:value` from the input to partition 0; nothing behind or before the colon is null.
produce() {
    kc -P -t "$prefix-$1" -p 0 -K : -Z "${@:2}"
}

# eventually COMMAND...: until it succeeds, a hundred seconds at most.
eventually() {
    local tries
    for ((tries = 0; tries < 2000; tries++)); do
        ! "$@" || return 0
        sleep 0.05
    done
    fail "did not happen in time: $*"
}

# appears TOPIC: asking for a topic makes it, too, and sooner than writing.
appears() {
    kc -L -J -t "$prefix-$1" | grep -q '"leader":[0-9]'
}

# consume TOPIC FROM [OPTION]...: `offset|key|length of the value|value|headers` up to the end.
consume() {
    kc -C -t "$prefix-$1" -p 0 -o "$2" -e -q -X fetch.wait.max.ms=50 -f '%o|%k|%S|%s|%h\n' "${@:3}"
}

# check NAME COMMAND...: a line for what it does; it ends itself with `fail`.
check() {
    local name=kcat/$1 said
    shift
    if said=$("$@" 2>&1); then
        echo "ok $name"
    else
        failed=1
        echo "not ok $name: $(tr -s '[:space:]' ' ' <<<"$said" | tail -c 600)"
    fi
}

fail() {
    echo "$*"
    exit 1
}

# same WHAT CAME EXPECTED
same() {
    [[ $2 == "$3" ]] || fail "$1 should be '${3:0:200}', but is '${2:0:200}'"
}

# lines FROM TO: `offset|key|value` as `offsets` and `kept` write them.
lines() {
    seq "$1" "$2" | sed 's/.*/&|k|record &/'
}

# codec NAME IDEMPOTENT: its debug output tells what it really sent.
codec() {
    local topic=$1-$2 wide said
    eventually appears "$topic"
    wide=$(printf 'wide %.0s' {1..1000})
    # All in one batch.
    said=$(produce "$topic" -X linger.ms=10000 -X batch.num.messages=3 -X debug=msg -X "compression.codec=$1" -X "enable.idempotence=$2" \
        -H a=1 -H b= 2>&1 <<<"k1:$wide
k2:
:no key") || fail "$said"
    grep -q "Produce MessageSet with 3 message.*, ${1/none/uncompressed})" <<<"$said" ||
        fail "should be sent with $1: $(grep 'Produce MessageSet' <<<"$said")"
    same "what was read" "$(consume "$topic" beginning)" "0|k1|5000|$wide|a=1,b=
1|k2|-1||a=1,b=
2||6|no key|a=1,b="
}

# holds TOPIC LINES
holds() {
    [[ $(consume "$1" beginning 2>/dev/null) == "$2" ]]
}

acks() {
    eventually appears acks
    produce acks -X acks=0 <<<a:0
    # Nobody says when this is there.
    eventually holds acks "0|a|1|0|"
    produce acks -X acks=1 <<<b:1
    produce acks -X acks=all <<<c:2
    same "what was read" "$(consume acks beginning)" "0|a|1|0|
1|b|1|1|
2|c|1|2|"
}

# empty: without -Z, nothing behind or before the colon is empty and not null.
empty() {
    eventually appears empty
    kc -P -t "$prefix-empty" -p 0 -K : <<<"k:
:v" || fail "was not written"
    produce empty <<<k:
    same "what was read" "$(consume empty beginning -f '%o|%K|%S\n')" "0|1|0
1|0|1
2|1|-1"
}

# many PARTITIONS: keys spread over all of a topic that somebody made.
many() {
    local found
    seq 1000 | sed 's/.*/&:&/' | kc -P -t "$prefix-many" -K : -X enable.idempotence=true || fail "was not written"
    found=$(kc -C -t "$prefix-many" -o beginning -e -q -X fetch.wait.max.ms=50 -f '%p|%o|%s\n' | sort -s -t '|' -k 1,1n)
    same "the partitions in use" "$(cut -d '|' -f 1 <<<"$found" | uniq)" "$(seq 0 $(($1 - 1)))"
    same "all that was read" "$(cut -d '|' -f 3 <<<"$found" | sort -n)" "$(seq 1000)"
    # Sorted by what was written, and with offsets counted anew, it is still the same.
    same "the order" "$found" "$(sort -t '|' -k 1,1n -k 3,3n <<<"$found" | awk -F '|' -v OFS='|' '{ $2 = ends[$1]++ } 1')"
}

offsets() {
    local third
    eventually appears offsets
    seq -f 'k:record %g' 0 9 | produce offsets -z gzip
    same "from 7 on" "$(consume offsets 7 -f "$brief")" "$(lines 7 9)"
    same "the last two" "$(consume offsets -2 -f "$brief")" "$(lines 8 9)"
    same "from the end on" "$(consume offsets end)" ""
    sleep 0.002 # so that the time of what follows is another one
    seq -f 'k:record %g' 10 12 | produce offsets
    third=$(consume offsets 10 -c 1 -f '%T')
    same "from a time on" "$(consume offsets "s@$third" -f "$brief")" "$(lines 10 12)"
    same "the offset of a time" "$(kc -Q -t "$prefix-offsets:0:$third")" "$prefix-offsets [0] offset 10"
    same "the end" "$(kc -Q -t "$prefix-offsets:0:-1")" "$prefix-offsets [0] offset 13"
}

large() {
    local file
    eventually appears large
    file=$(mktemp)
    head -c 900000 /dev/urandom >"$file"
    kc -P -t "$prefix-large" -p 0 "$file" || fail "was not written"
    kc -C -t "$prefix-large" -p 0 -o beginning -e -q -f %s | cmp "$file" - || fail "was read differently"
    rm "$file"
}

# refused WORDS COMMAND...: a call that must fail with these words.
refused() {
    local said
    if said=$("${@:2}" 2>&1); then
        fail "'$1' should come, but it went well: $said"
    fi
    grep -q "$1" <<<"$said" || fail "'$1' should come, but $said"
}

too_large() {
    head -c 2000000 /dev/urandom | base64 -w 0 | produce large -X message.max.bytes=9000000
}

write_kept() {
    seq -f 'k:record %g' 0 $((kept - 1)) | produce kept -z lz4 -X enable.idempotence=true
}

check_kept() {
    local count
    count=$(consume kept beginning | wc -l)
    ((count >= kept)) || fail "$kept records should be there, but $count are"
    seq -f 'k:record %g' "$count" $((count + 9)) | produce kept -X enable.idempotence=true
    same "what was read" "$(consume kept beginning -f "$brief")" "$(lines 0 $((count + 9)))"
}

# numbers: lines at a steady pace until there are enough; says how many in $written.
numbers() {
    local number=0
    while ((number < 200)) || [[ ! -e $until ]]; do
        echo "k:record $number"
        number=$((number + 1))
        ((number != 100)) || echo "# kcat writes" >&3
        sleep 0.01
    done
    echo "$number" >"$written"
}

# kcat ends when it has lost the connection to each broker once, though all are there again: it shall keep them all.
steadfast=(-E -X enable.sparse.connections=false -X reconnect.backoff.max.ms=200)

# load: one after the other while brokers are killed.
load() {
    numbers | timeout 600 kcat -b "$bootstrap" -P -t "$prefix-load" -p 0 -K : \
        -X enable.idempotence=true -X linger.ms=5 -X message.timeout.ms=500000 "${steadfast[@]}"
}

load_kept() {
    local count
    count=$(<"$written")
    same "what was read" "$(consume load beginning -f "$brief")" "$(lines 0 $((count - 1)))"
    echo "# kcat: $count records" >&3
}

# follow: one consumer, which reads on while leaders change. It does not end.
follow() {
    exec kcat -b "$bootstrap" -m 60 -C -t "$prefix-load" -p 0 -o beginning -q -u -X fetch.wait.max.ms=50 -f "$brief" \
        "${steadfast[@]}" >"$followed" 2>"$followed.err"
}

# has_followed COUNT: whether it has read so many.
has_followed() {
    (($(wc -l <"$followed") >= $1))
}

load_followed() {
    local count
    count=$(<"$written")
    (eventually has_followed "$count") || fail "$(wc -l <"$followed") of $count were read: $(<"$followed.err")"
    same "what was read while leaders changed" "$(<"$followed")" "$(lines 0 $((count - 1)))"
}

everything() {
    local codec count
    for codec in none gzip snappy lz4 zstd; do
        check "$codec" codec "$codec" false
        check "$codec-idempotent" codec "$codec" true
    done
    check acks acks
    check empty empty
    check offsets offsets
    check large large
    count=$(kc -L -J -t "$prefix-many" | grep -o '"partition":' | wc -l || true)
    if ((count > 1)); then
        check many-partitions many "$count"
    else
        echo "skip kcat/many-partitions: it cannot create topics, and $prefix-many does not have many"
    fi
    check refused-large-record refused "Message size too large" too_large
    check refused-offset-beyond-end refused "Offset out of range" consume offsets 99 -X auto.offset.reset=error
    check refused-unknown-topic refused "Unknown topic or partition" consume nowhere 0
    check refused-unknown-partition refused "does not exist" kc -C -t "$prefix-offsets" -p 999 -o 0 -e
}

case $phase in
all) everything ;;
write) check write write_kept ;;
check) check kept check_kept ;;
load)
    written=$(mktemp)
    followed=$(mktemp)
    eventually appears load
    follow &
    check load load
    check load-kept load_kept
    check load-followed load_followed
    kill "$!"
    rm "$written" "$followed" "$followed.err"
    ;;
esac
exit "$failed"
