"""A real etcd, kube-apiserver and kube-controller-manager, bound and advertised on loopback only."""

import json
import os
import secrets
import ssl

from host import TIMEOUT, address, create_ca, issue, kill, request, run, spawn, until


def helm(work, *arguments):
    """Sees none of the user's clusters or settings."""
    return run("helm", *arguments, env={"PATH": os.environ["PATH"], "HOME": work, "KUBECONFIG": work / "kubeconfig"})


class ControlPlane:
    def __init__(self, work, cleanup):
        self.work, self.cleanup, self.pki = work, cleanup, work / "pki"
        self.ip, self.token = address("control-plane"), secrets.token_hex()
        self.etcd = f"{self.ip}:23790"
        create_ca(self.pki)
        self.tls = ssl.create_default_context(cafile=self.pki / "ca.pem")
        self.start_etcd()
        self.start_api_server()
        self.write_kubeconfig()
        self.start(
            "kube-controller-manager",
            f"--kubeconfig={work}/kubeconfig",
            "--controllers=statefulset,disruption,serviceaccount",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def start(self, *command):
        self.cleanup.callback(kill, spawn(command, self.work / f"{command[0]}.log", env={"PATH": os.environ["PATH"]}))

    def start_etcd(self):
        peer = f"http://{self.ip}:23800"
        self.start(
            "etcd",
            f"--data-dir={self.work}/etcd",
            f"--listen-client-urls=http://{self.etcd}",
            f"--advertise-client-urls=http://{self.etcd}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
            "--unsafe-no-fsync",
        )

    def start_api_server(self):
        issue(self.pki, "api", f"IP:{self.ip}")
        (self.pki / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.start(
            "kube-apiserver",
            f"--bind-address={self.ip}",
            f"--advertise-address={self.ip}",
            "--secure-port=16443",
            "--endpoint-reconciler-type=none",
            f"--etcd-servers=http://{self.etcd}",
            f"--tls-cert-file={self.pki}/api.pem",
            f"--tls-private-key-file={self.pki}/api.key",
            f"--token-auth-file={self.pki}/tokens",
            f"--service-account-issuer=https://{self.ip}:16443",
            f"--service-account-key-file={self.pki}/api.pem",
            f"--service-account-signing-key-file={self.pki}/api.key",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        until("the API server is ready", lambda: self.send("GET", "/readyz")[0] == 200)

    def write_kubeconfig(self):
        cluster = {"server": f"https://{self.ip}:16443", "certificate-authority": f"{self.pki}/ca.pem"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.work / "kubeconfig").touch(0o600)
        (self.work / "kubeconfig").write_text(json.dumps(config))

    def send(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        return request(f"{self.ip}:16443", self.tls, TIMEOUT, method, path, body and json.dumps(body), headers)

    def call(self, method, path, body=None):
        status, text = self.send(method, path, body)
        assert 200 <= status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text)
