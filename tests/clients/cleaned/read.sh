#!/usr/bin/env bash
# read.sh CLIENT BOOTSTRAP TOPIC PARTITIONS LAST CASE...: for each case, reads all partitions up to the offset LAST.
# A case is FETCH_BYTES:OFFSET or FETCH_BYTES:@TIME. Each record is a line `CASE PARTITION OFFSET KEY VALUE`; a null value is NULL.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
home=$here/../../../target/clients

case $1 in
kcat)
    for read in "${@:6}"; do
        start=${read#*:}
        kcat -b "$2" -C -t "$3" -o "${start/@/s@}" -e -q -Z -m 60 -f "$read %p %o %k %s\n" \
            -X "fetch.message.max.bytes=${read%:*}" -X fetch.wait.max.ms=10
    done
    ;;
java) exec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xmx256m --enable-native-access=ALL-UNNAMED \
    -cp "$home/java/lib/*" CleanedLog "${@:2}" ;;
kafkajs) NODE_PATH=$home/node/node_modules exec node "$here/read.js" "${@:2}" ;;
franz-go | sarama | kafka-go) exec "$home/go/read" "$@" ;;
*) exec "$home/python/bin/python" -B "$here/read.py" "$@" ;;
esac
