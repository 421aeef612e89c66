"""Brokers and an etcd on loopback, for the tests of block devices. The programs are found in PATH."""

import random
import re
import socket
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import suppress

PATIENCE = 300
# Each is given out once. They lie below those of outgoing connections, which could take one before its server does.
PORTS = iter(random.sample(range(10_000, 20_000), 10_000))


def run(*command, **options):
    done = subprocess.run(list(map(str, command)), check=False, text=True, capture_output=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout[-1000:]}{done.stderr[-1000:]}"
    return done.stdout


def until(what, condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.05)


def free_address():
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"
    raise AssertionError("no port is free")


def get(address, path):
    """Returns status and body; the status is 0 without a response."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://{address}{path}", timeout=30
        ) as it:
            return it.status, it.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, ""


class Server:
    """Runs while it is entered, or between `launch` and `stop`."""

    def __init__(self, command, log):
        self.command, self.log, self.process = command, log, None

    def launch(self):
        with self.log.open("w") as output:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def wait_until(self, what, condition):
        until(what, lambda: condition() or self.process.poll() is not None)
        assert condition(), f"{self.command[0]} ended before {what}: {self.log.read_text()[-2000:]}"

    def stop(self):
        self.process.terminate()
        return self.process.wait(PATIENCE)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()


class Etcd(Server):
    def __init__(self, work):
        self.address, peers = free_address(), f"http://{free_address()}"
        flags = [f"--data-dir={work}/etcd", f"--initial-cluster=default={peers}", "--unsafe-no-fsync"]
        flags += [f"--{name}-client-urls=http://{self.address}" for name in ("listen", "advertise")]
        flags += [f"--{name}-peer-urls={peers}" for name in ("listen", "initial-advertise")]
        super().__init__(["etcd", *flags], work / "etcd.log")

    def start(self):
        self.launch()
        self.wait_until("it is healthy", lambda: get(self.address, "/health")[0] == 200)


class Broker(Server):
    def __init__(self, dirs, log, *flags, program="ringfence"):
        self.program = program
        self.addresses = {name: free_address() for name in ("kafka", "native", "control", "admin")}
        flags = [*(f"--{name}={address}" for name, address in self.addresses.items()), *flags]
        super().__init__([program, "serve", f"--data-dir={dirs}", "--journal-bytes=64MiB", *flags], log)

    def start(self):
        self.launch()
        self.wait_until("it is ready", lambda: self.readiness()[0] == 200)

    def readiness(self):
        return get(self.addresses["admin"], "/readyz")

    def cli(self, *arguments):
        return run(self.program, *arguments, "--bootstrap", self.addresses["native"])

    def metric(self, name):
        text = get(self.addresses["admin"], "/metrics")[1]
        return sum(map(float, re.findall(rf"^ringfence_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))

    def keys(self, topic, partition=0):
        options = ["-C", "-e", "-q", "-m", 120, "-t", topic, "-p", partition, "-f", "%k\\n"]
        return run("kcat", "-b", self.addresses["kafka"], *options, timeout=PATIENCE).split()


class Writer:
    """A Kafka producer that waits for its acknowledgements."""

    def __init__(self, broker, **settings):
        # A replay needs no client library.
        from confluent_kafka import Producer

        common = {"bootstrap.servers": broker.addresses["kafka"], "acks": "all", "linger.ms": 0, "log_level": 0}
        self.producer = Producer(common | {"enable.idempotence": True, "retry.backoff.ms": 20} | settings)

    def attempt(self, topic, records, partition=0):
        """Returns whether all of these pairs of key and value were acknowledged."""
        errors = []
        for key, value in records:
            self.producer.produce(topic, value, key, partition, on_delivery=lambda error, _: errors.append(error))
        assert self.producer.flush(PATIENCE) == 0, f"{topic}: no response"
        return not any(errors)

    def write(self, topic, records, partition=0):
        assert self.attempt(topic, records, partition), f"{topic}: a write was refused"
