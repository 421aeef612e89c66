"""Starts a broker from the output of `helm template`, without an API server."""

import os
import re
import socket
import struct
from contextlib import contextmanager

import yaml
from control_plane import helm
from host import address, kill, request, spawn, until
from release import CHART


def render(work, *values):
    """The manifests by kind and name."""
    manifests = yaml.safe_load_all(helm(work, "template", "rf", CHART, *values))
    return {(it["kind"], it["metadata"]["name"]): it for it in manifests if it}


@contextmanager
def broker(work, manifests, node):
    """Runs the pod's command as a single node, with its volumes below `work`. Yields its address."""
    ip = address("rendered")

    def localize(text):
        text = re.sub(r"[-\w.]+\.svc\.cluster\.local|0\.0\.0\.0", ip, text)
        return re.sub(r"/(config|data)/", rf"{work}/\1/", text)

    (work / "config").mkdir(exist_ok=True)
    for name, text in manifests["ConfigMap", "rf"]["data"].items():
        (work / "config" / name).write_text(localize(text))
    (container,) = manifests["StatefulSet", "rf"]["spec"]["template"]["spec"]["containers"]
    env = {"PATH": os.environ["PATH"], "RINGFENCE_METADATA_STORE": "embedded", "RINGFENCE_SHARD_CORES": "2"}
    env |= {"RINGFENCE_LOG_JOURNAL_BYTES": "64MiB", "RINGFENCE_LOG_MEMORY_BYTES": "64MiB"}
    fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(node), "status.hostIP": "127.0.0.7"}
    for it in container["env"]:
        value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        env[it["name"]] = localize(re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], value))
    process = spawn([localize(word) for word in container["command"]], work / "rendered.log", env=env)
    try:
        until("the broker has started", lambda: process.poll() is not None or is_ready(ip) or "offline" in readiness(ip)[1])
        assert process.poll() is None, "the broker has exited"
        yield ip
    finally:
        kill(process)


def readiness(ip):
    return request(f"{ip}:9644", None, 5, "GET", "/readyz")


def is_ready(ip):
    return readiness(ip)[0] == 200


def advertised(ip, port):
    """The first broker's HOST:PORT in the response to a Kafka Metadata request of version 1."""
    with socket.create_connection((ip, port), 60) as connection, connection.makefile("rb") as response:
        connection.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))
        *_, length = struct.unpack(">iiiih", response.read(18))
        return f"{response.read(length).decode()}:{int.from_bytes(response.read(4), 'big')}"
