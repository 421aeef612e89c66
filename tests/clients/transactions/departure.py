"""departure.py RINGFENCE: a producer that was idle while its group coordinator left the cluster commits offsets again.

Prints a line `ok`, or fails. After a decommission Metadata drops the broker at once, as it does some time after a crash.
"""

import faulthandler
import json
import subprocess
import sys
import time
from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

ringfence = sys.argv[1]
TIMEOUT = 60


def commit(producer, consumer, offset):
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition("t", 0, offset)], consumer.consumer_group_metadata(), TIMEOUT)
    producer.commit_transaction(TIMEOUT)
    assert consumer.committed([TopicPartition("t", 0)], TIMEOUT)[0].offset == offset


def check(ready):
    common = {"bootstrap.servers": ready["kafka"], "log_level": 0}
    admin, producer = AdminClient(common), Producer({**common, "transactional.id": "idle"})
    with closing(Consumer({**common, "group.id": "g"})) as consumer:
        producer.init_transactions(TIMEOUT)
        commit(producer, consumer, 1)
        node = admin.describe_consumer_groups(["g"])["g"].result().coordinator.id
        command = [ringfence, "cluster", "decommission", str(node), "--wait", "--bootstrap", ready["native"]]
        subprocess.run(command, check=True, stdout=sys.stderr)
        while node in producer.list_topics(timeout=TIMEOUT).brokers:
            time.sleep(0.1)
        commit(producer, consumer, 2)
    print("ok confluent/coordinator-left: an idle producer finds the new group coordinator")


# The call that hangs ignores its timeout and signals, so this process may have to end without any cleanup.
faulthandler.dump_traceback_later(2 * TIMEOUT, exit=True)
dev = ["setpriv", "--pdeathsig", "TERM", ringfence, "dev", "--json", "--brokers", "4", "--topic", "t"]
with subprocess.Popen(dev, stdout=subprocess.PIPE) as cluster:
    try:
        check(json.loads(cluster.stdout.readline()))
    finally:
        cluster.terminate()
