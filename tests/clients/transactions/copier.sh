#!/usr/bin/env bash
# copier.sh CLIENT BOOTSTRAP UNTIL: becomes a consume-transform-produce loop. CLIENT is its group and its transactional id too.
#
# It reads the committed numbers N of the topic `numbers`, and writes 2 N to partition N % 3 of the topic CLIENT.
# A transaction has up to five records, and stays open for 50 ms, so that kills meet open transactions.
# Every third one is aborted after its records and offsets were written; the copier then returns to the committed offset.
# After each commit it prints the last N, and ends if the file UNTIL exists.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
home=$here/../../../target/clients

case $1 in
java) exec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xmx256m -cp "$home/java/lib/*" Copier "$@" ;;
kafkajs) NODE_PATH=$home/node/node_modules exec node "$here/copier.js" "$@" ;;
franz-go | sarama) exec "$home/go/copier" "$@" ;;
*) exec "$home/python/bin/python" -B "$here/copier.py" "$@" ;;
esac
