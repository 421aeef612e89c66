"""Three brokers in three racks. Replication crosses the distance; clients and controllers do not."""

import argparse
from dataclasses import dataclass
from pathlib import Path

from jvm import SOURCES, java
from network import Network
from processes import HOST, Processes

NODES = (1, 2, 3)
LONE_CONTROLLER = 4
# A saturated machine must not move leaders. But Kafka admits a restarted broker only once its old session has ended.
LONG_SESSION_MS = {"ringfence": 60_000, "kafka": 60_000}
DEFAULT_SESSION_MS = {"ringfence": 3_000, "kafka": 9_000}
# As in kafka-server-start.sh. The heap is touched at once, as that of a long-running broker has been.
BROKER_JVM = (
    "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+AlwaysPreTouch"
)


@dataclass(frozen=True)
class Controller:
    node: int
    port: int
    session_ms: int


@dataclass(frozen=True)
class Broker:
    name: str
    port: int


def start_systems(
    processes: Processes, network: Network, options: argparse.Namespace, *, for_restarts: bool
) -> dict[str, list[Broker]]:
    """For restarts, Kafka's controller runs alone, so that it stays up as etcd does. Otherwise it is in broker 1."""
    brokers = {}
    session_ms = DEFAULT_SESSION_MS if for_restarts else LONG_SESSION_MS
    if "ringfence" in options.systems:
        brokers["ringfence"] = _start_ringfence(processes, network, options.ringfence, session_ms["ringfence"])
    if kafkas := [system for system in options.systems if system != "ringfence"]:
        node = LONE_CONTROLLER if for_restarts else NODES[0]
        controller = Controller(node, processes.free_port(), session_ms["kafka"])
        brokers |= dict.fromkeys(kafkas, _start_kafka(processes, network, options.kafka_lib, controller))
    for broker in (broker for cluster in brokers.values() for broker in cluster):
        processes.wait_for_port(broker.name, broker.port)
    return brokers


def _start_ringfence(processes: Processes, network: Network, program: Path, session_ms: int) -> list[Broker]:
    etcd, brokers = _start_etcd(processes), []
    for node in NODES:
        name = f"ringfence-{node}"
        ports = {listener: processes.free_port() for listener in ("kafka", "native", "control", "admin")}
        flags = [
            *(f"--{listener}={HOST}:{port}" for listener, port in ports.items()),
            f"--advertised-native={HOST}:{network.distant(ports['native'])}",
            f"--data-dir={processes.directory / name}",
            f"--metadata=etcd://{HOST}:{etcd}",
            f"--node-id={node}",
            f"--set=broker.rack=zone{node}",
            f"--set=broker.session.timeout.ms={session_ms}",
        ]
        # As a variable, which earlier releases ignore.
        processes.spawn(name, "env", "RINGFENCE_LOG_DIRS_DISPOSABLE=true", program, "serve", *flags)
        brokers.append(Broker(name, ports["kafka"]))
    return brokers


def _start_etcd(processes: Processes) -> int:
    port, peers = processes.free_port(), f"http://{HOST}:{processes.free_port()}"
    flags = [
        f"--data-dir={processes.directory / 'etcd'}",
        f"--listen-client-urls=http://{HOST}:{port}",
        f"--advertise-client-urls=http://{HOST}:{port}",
        f"--listen-peer-urls={peers}",
        f"--initial-advertise-peer-urls={peers}",
        f"--initial-cluster=default={peers}",
    ]
    processes.spawn("etcd", "env", "ETCD_UNSAFE_NO_FSYNC=true", "etcd", *flags)
    processes.wait_for_port("etcd", port)
    return port


def _start_kafka(processes: Processes, network: Network, lib: Path, controller: Controller) -> list[Broker]:
    control, brokers = f"CONTROLLER://{HOST}:{controller.port}", []
    if controller.node not in NODES:
        _spawn_kafka(processes, lib, controller.node, controller, {"process.roles": "controller", "listeners": control})
    for node in NODES:
        port = processes.free_port()
        settings = _broker_settings(processes, network, node, port)
        if node == controller.node:
            settings["process.roles"] += ",controller"
            settings["listeners"] += f",{control}"
        brokers.append(Broker(_spawn_kafka(processes, lib, node, controller, settings), port))
    return brokers


def _broker_settings(processes: Processes, network: Network, node: int, port: int) -> dict[str, str]:
    clients, replication = f"PLAINTEXT://{HOST}:{port}", processes.free_port()
    return {
        "broker.rack": f"zone{node}",
        "process.roles": "broker",
        "listeners": f"{clients},REPLICATION://{HOST}:{replication}",
        "advertised.listeners": f"{clients},REPLICATION://{HOST}:{network.distant(replication)}",
        "inter.broker.listener.name": "REPLICATION",
    }


def _spawn_kafka(processes: Processes, lib: Path, node: int, controller: Controller, own: dict[str, str]) -> str:
    """Returns the name of the process."""
    name = f"kafka-{node}"
    settings = own | {
        "node.id": str(node),
        "broker.session.timeout.ms": str(controller.session_ms),
        "log.dirs": str(processes.directory / name),
        "controller.quorum.voters": f"{controller.node}@{HOST}:{controller.port}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    config = processes.directory / f"{name}.properties"
    lines = "".join(f"{key}={value}\n" for key, value in settings.items())
    config.write_text((SOURCES / "server.properties").read_text() + lines)
    tool = [*java("-XX:TieredStopAtLevel=1", lib / "*"), "kafka.tools.StorageTool"]
    processes.spawn("format", *tool, "format", "-t", "cmluZ2ZlbmNlLXRlc3RzIQ", "-c", config)
    processes.wait_for_exit("format")
    logging = f"-Dlog4j2.configurationFile={SOURCES}/log4j2.properties"
    processes.spawn(name, *java(BROKER_JVM, lib / "*"), logging, "kafka.Kafka", config)
    return name
