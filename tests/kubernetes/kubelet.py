"""Stands in for the scheduler and the kubelets of one namespace. It acts only while a check waits."""

from host import kill, until
from pod import Pod

NODES = 4


def create_nodes(api):
    for index in range(NODES):
        labels = {"topology.kubernetes.io/zone": f"zone-{index % 3}"}
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{index}", "labels": labels}})


class Kubelet:
    def __init__(self, api, namespace):
        self.api, self.path = api, f"/api/v1/namespaces/{namespace}/pods"
        self.pods = {}
        # Components whose pods are not scheduled for now.
        self.held = set()

    def until(self, what, condition):
        def step():
            for manifest in self.api.call("GET", self.path)["items"]:
                self.reconcile(manifest)
            return condition()

        until(what, step)

    def reconcile(self, manifest):
        name, labels = manifest["metadata"]["name"], manifest["metadata"]["labels"]
        if labels["app.kubernetes.io/component"] in self.held:
            return
        if "nodeName" not in manifest["spec"]:
            target = {"kind": "Node", "name": f"node-{labels['apps.kubernetes.io/pod-index']}"}
            self.api.call("POST", f"{self.path}/{name}/binding", {"metadata": {"name": name}, "target": target})
        elif name not in self.pods:
            self.pods[name] = Pod(self.api, manifest)
        elif "deletionTimestamp" not in manifest["metadata"]:
            self.report(self.pods[name], self.pods[name].supervise())
        elif self.pods[name].terminate():
            self.api.call("DELETE", f"{self.path}/{name}?gracePeriodSeconds=0")
            del self.pods[name]

    def report(self, pod, is_ready):
        if is_ready != pod.is_ready:
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
            self.api.call("PATCH", f"{self.path}/{pod.name}/status", {"status": status})
            pod.is_ready = is_ready

    def kill_all(self):
        for pod in self.pods.values():
            pod.process.kill()
        for pod in self.pods.values():
            kill(pod.process)
