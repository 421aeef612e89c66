"""A producer with acks=all, and every ISR that the controller stores meanwhile."""

import base64
import json
import ssl
import subprocess
import threading
from contextlib import suppress

from host import TIMEOUT, kill, request, spawn


class Load:
    def __init__(self, pod, topic):
        self.sent, self.stopping = 0, threading.Event()
        log = pod.api.work / "producer.log"
        self.producer = spawn(["ringfence", "produce", topic], log, env=pod.env, stdin=subprocess.PIPE, text=True)
        pod.api.cleanup.callback(kill, self.producer)
        threading.Thread(target=self.feed, daemon=True).start()

    def feed(self):
        # finish() reports a producer that has ended.
        with suppress(BrokenPipeError), self.producer.stdin as lines:
            while not self.stopping.wait(0.05):
                lines.writelines(f"{number:01000}\n" for number in range(self.sent, self.sent + 25))
                lines.flush()
                self.sent += 25

    def finish(self):
        """Returns the number of records, all of which were acknowledged."""
        self.stopping.set()
        assert self.producer.wait(TIMEOUT) == 0, "the producer failed"
        return self.sent


class IsrHistory:
    """Reads each revision in etcd, because polling the brokers could miss a brief shrink."""

    def __init__(self, endpoint, pki):
        self.endpoint, self.tls = endpoint, None
        if pki:
            self.tls = ssl.create_default_context(cafile=pki / "ca.pem")
            self.tls.load_cert_chain(pki / "etcd.pem", pki / "etcd.key")
        self.first = self.revision()

    def partitions(self, revision):
        keys = {"key": b"ringfence/partitions/", "range_end": b"ringfence/partitions0"}
        body = {name: base64.b64encode(key).decode() for name, key in keys.items()} | {"revision": revision}
        status, text = request(self.endpoint, self.tls, TIMEOUT, "POST", "/v3/kv/range", json.dumps(body))
        assert status == 200, text
        return json.loads(text)

    def revision(self):
        return int(self.partitions(0)["header"]["revision"])

    def sizes(self):
        return {
            len(partition["isr"])
            for revision in range(self.first, self.revision() + 1)
            for chunk in self.partitions(revision)["kvs"]
            for partition in json.loads(base64.b64decode(chunk["value"]))["partitions"]
        }
