#!/usr/bin/env bash
# member.sh CLIENT BOOTSTRAP TOPIC: becomes a consumer of TOPIC in the group CLIENT that prints values until SIGTERM.
# Clients have their defaults, but start at the earliest offset and have short sessions, so that a dead member is soon missed.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
home=$here/../../../target/clients
console=(java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xmx256m -cp "$home/java/lib/*"
    org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$2" --topic "$3" --group "$1" --from-beginning)

# The group `mixed` changes its protocol: its members with an odd MEMBER_NUMBER speak KIP-848.
clients=(kcat java-848)
client=${1/#mixed/${clients[${MEMBER_NUMBER:-0} % 2]}}

case $client in
kcat) exec kcat -b "$2" -u -E -X auto.offset.reset=earliest -X session.timeout.ms=6000 -X heartbeat.interval.ms=1000 -G "$1" "$3" ;;
java) exec "${console[@]}" --command-property session.timeout.ms=6000 --command-property heartbeat.interval.ms=1000 ;;
java-848) exec "${console[@]}" --command-property group.protocol=consumer ;;
kafkajs) NODE_PATH=$home/node/node_modules exec node "$here/member.js" "$@" ;;
franz-go | sarama | kafka-go) exec "$home/go/member" "$@" ;;
*) exec "$home/python/bin/python" -B "$here/member.py" "$@" ;;
esac
