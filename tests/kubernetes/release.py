"""An installation of the chart, named `rf`, in a namespace of its own."""

import json

from control_plane import helm
from host import address, issue
from kubelet import NODES, Kubelet
from load import IsrHistory

CHART = "packaging/helm"
SETTINGS = {
    "shard.cores": 1,
    "log.journal.bytes": 67108864,
    "log.memory.bytes": "64MiB",
    # A busy host must not shrink an ISR.
    "broker.session.timeout.ms": "10s",
    "replica.lag.time.max.ms": "30s",
    "slow.broker.eviction.enable": False,
    # A restarted broker cannot catch up until `reassign --throttle` replaces this rate.
    "leader.replication.throttled.rate": 1000,
    # For IsrHistory.
    "etcd.compaction": "never",
}


class Release:
    def __init__(self, api, namespace):
        self.api, self.namespace, self.is_secure = api, namespace, namespace == "secure"
        self.kubelet = Kubelet(api, namespace)
        api.cleanup.callback(self.kubelet.kill_all)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        self.values = {"image": "ringfence:test", "replicas": 3, "config": SETTINGS}
        self.values |= self.secure() if self.is_secure else {"rack": "node", "etcd": {"endpoints": [api.etcd]}}

    def secure(self):
        """Creates the Secrets, and returns the values that use them."""
        pki = self.api.pki
        files = {"ca.pem": (pki / "ca.pem").read_text()}
        for node in range(NODES):
            names = f"IP:{address(f'rf-{node}.rf.secure')},URI:urn:ringfence:broker:secure:{node}"
            files[f"broker-{node}.pem"], files[f"broker-{node}.key"] = issue(pki, f"broker-{node}", names)
        self.create_secret("tls", files)
        # etcd checks the source address of its peers, which is 127.0.0.1 here.
        members = ["127.0.0.1", *(address(f"rf-etcd-{index}.rf-etcd.secure") for index in range(3))]
        certificate, key = issue(pki, "etcd", ",".join(f"IP:{ip}" for ip in members))
        self.create_secret("etcd", {"ca.crt": files["ca.pem"], "tls.crt": certificate, "tls.key": key})
        self.create_secret("env", {"RINGFENCE_SASL_BOOTSTRAP_PASSWORD": (pki / "admin.password").read_text().strip()})
        logins = {"sasl.bootstrap.username": "admin", "super.users": "User:admin", "authorizer.class.name": "StandardAuthorizer"}
        return {
            "rack": "zone",
            "seccompProfile": "ringfence.json",
            "tls": {"secret": "tls", "clusterName": "secure", "sasl": True},
            "external": {"type": "LoadBalancer", "host": "broker-$(RINGFENCE_NODE_ID).test"},
            "envSecret": "env",
            "etcd": {"image": "etcd:test", "tlsSecret": "etcd"},
            "config": SETTINGS | logins,
        }

    def create_secret(self, name, files):
        self.api.call("POST", f"/api/v1/namespaces/{self.namespace}/secrets", {"metadata": {"name": name}, "stringData": files})

    def apply(self, **changes):
        file = self.api.work / "values.json"
        file.write_text(json.dumps(self.values | changes))
        helm(self.api.work, "upgrade", "--install", "rf", CHART, "--namespace", self.namespace, "--values", file)
        self.values |= changes

    def broker(self, node):
        return self.kubelet.pods.get(f"rf-{node}")

    def brokers(self):
        return [self.broker(node) for node in range(self.values["replicas"])]

    def wait_ready(self, replacing=()):
        self.kubelet.until("all brokers are ready", lambda: all(it and it.is_ready and it not in replacing for it in self.brokers()))

    def evict(self, node):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"rf-{node}"}}
        return self.api.send("POST", f"{self.kubelet.path}/rf-{node}/eviction", eviction)[0]

    def isr_history(self):
        if self.is_secure:
            return IsrHistory(f"{self.kubelet.pods['rf-etcd-0'].ip}:2379", self.api.pki)
        return IsrHistory(self.api.etcd, None)
