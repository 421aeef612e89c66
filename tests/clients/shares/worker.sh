#!/usr/bin/env bash
# worker.sh CLIENT BOOTSTRAP: becomes a share consumer of the topic `jobs`, in the group share-CLIENT.
#
# A record is `ACTION NUMBER`. It rejects `reject`, always releases `poison`, releases `retry` at its first delivery, and accepts the rest.
# It renews the lock of `slow` first, if the client can. At the first delivery of `hang` it waits to be killed.
# It prints `got RECORD COUNT` for each delivery, and `done RECORD` once an acceptance or a rejection is confirmed.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
home=$here/../../../target/clients

case $1 in
java) exec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xmx256m -cp "$home/java/lib/*" Worker "$2" ;;
franz-go) exec "$home/go/worker" "$2" ;;
confluent) exec "$home/python/bin/python" -B "$here/worker.py" "$2" ;;
esac
