"""Three brokers in three racks. Replication crosses the distance; clients and controllers do not."""

from dataclasses import dataclass
from pathlib import Path

from jvm import SOURCES, java
from network import Network
from processes import HOST, Processes

NODES = (1, 2, 3)
# As in kafka-server-start.sh. The heap is touched at once, as that of a long-running broker has been.
BROKER_JVM = (
    "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+AlwaysPreTouch"
)


@dataclass(frozen=True)
class Broker:
    pid: int
    port: int


def start_ringfence(processes: Processes, network: Network, program: Path) -> list[Broker]:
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
            # As for Kafka: a saturated machine must not move leaders.
            "--set=broker.session.timeout.ms=60000",
        ]
        brokers.append(Broker(processes.spawn(name, program, "serve", *flags).pid, ports["kafka"]))
    for node, broker in zip(NODES, brokers, strict=True):
        processes.wait_for_port(f"ringfence-{node}", broker.port)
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


def start_kafka(processes: Processes, network: Network, lib: Path) -> list[Broker]:
    controller, brokers = processes.free_port(), []
    tool = [*java("-XX:TieredStopAtLevel=1", lib / "*"), "kafka.tools.StorageTool"]
    server = [*java(BROKER_JVM, lib / "*"), f"-Dlog4j2.configurationFile={SOURCES}/log4j2.properties", "kafka.Kafka"]
    for node in NODES:
        port, config = processes.free_port(), processes.directory / f"kafka-{node}.properties"
        config.write_text(_kafka_settings(processes, network, node, port, controller))
        processes.spawn("format", *tool, "format", "-t", "cmluZ2ZlbmNlLXRlc3RzIQ", "-c", config)
        processes.wait_for_exit("format")
        brokers.append(Broker(processes.spawn(f"kafka-{node}", *server, config).pid, port))
    for node, broker in zip(NODES, brokers, strict=True):
        processes.wait_for_port(f"kafka-{node}", broker.port)
    return brokers


def _kafka_settings(processes: Processes, network: Network, node: int, port: int, controller: int) -> str:
    clients, replication = f"PLAINTEXT://{HOST}:{port}", processes.free_port()
    settings = {
        "node.id": str(node),
        "broker.rack": f"zone{node}",
        "process.roles": "broker",
        "log.dirs": str(processes.directory / f"kafka-{node}"),
        "controller.quorum.voters": f"1@{HOST}:{controller}",
        "listeners": f"{clients},REPLICATION://{HOST}:{replication}",
        "advertised.listeners": f"{clients},REPLICATION://{HOST}:{network.distant(replication)}",
        "inter.broker.listener.name": "REPLICATION",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    if node == 1:
        settings["process.roles"] += ",controller"
        settings["listeners"] += f",CONTROLLER://{HOST}:{controller}"
    return (SOURCES / "server.properties").read_text() + "".join(f"{key}={value}\n" for key, value in settings.items())
