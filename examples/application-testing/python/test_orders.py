"""Runs an order service through faults, most of them twice: with a bug, and with its fix."""

from collections.abc import Callable
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from conftest import Cluster, StartCluster

TOPIC = "orders"
END_MARKER = b"end"
TIMEOUT_SECONDS = 60


def new_producer(cluster: Cluster, settings: dict[str, str | int]) -> Producer:
    return Producer({"bootstrap.servers": cluster.bootstrap_servers, **settings})


def publish(producer: Producer, order: bytes) -> bool:
    """Returns whether the broker acknowledged the order."""
    reports: list[KafkaError | None] = []
    producer.produce(TOPIC, order, on_delivery=lambda error, _: reports.append(error))
    producer.flush(TIMEOUT_SECONDS)
    return bool(reports) and reports[0] is None


def publish_unchecked(producer: Producer, order: bytes) -> bool:
    """The bug: `flush` counts pending records, and one that has failed is no longer pending."""
    producer.produce(TOPIC, order)
    return producer.flush(TIMEOUT_SECONDS) == 0


def stored_orders(cluster: Cluster) -> list[bytes | None]:
    """Reads up to a new marker, which proves that a missing order is lost and not just late."""
    assert publish(new_producer(cluster, {}), END_MARKER)
    consumer = Consumer(
        {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "audit", "enable.auto.commit": False}
    )
    orders: list[bytes | None] = []
    with closing(consumer):
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        while (record := consumer.poll(TIMEOUT_SECONDS)) is not None:
            if record.error():
                raise KafkaException(record.error())
            if record.value() == END_MARKER:
                return orders
            orders.append(record.value())
    raise TimeoutError(f"no end marker after {orders}")


@pytest.mark.parametrize(
    ("idempotence", "copies"),
    [pytest.param(False, 2, id="bug: the retry is a duplicate"), pytest.param(True, 1, id="fix: idempotence")],
)
def test_lost_response(ringfence: StartCluster, idempotence: bool, copies: int) -> None:
    cluster = ringfence("--topic", TOPIC)
    cluster.inject("lose-response", topic=TOPIC)

    assert publish(new_producer(cluster, {"enable.idempotence": idempotence}), b"order-1")

    assert cluster.fired("lose-response") == 1
    assert stored_orders(cluster) == [b"order-1"] * copies


@pytest.mark.parametrize(
    ("acks", "copies"),
    [pytest.param("1", 0, id="bug: acks=1 loses the order"), pytest.param("all", 1, id="fix: acks=all")],
)
def test_leader_crash(ringfence: StartCluster, acks: str, copies: int) -> None:
    cluster = ringfence("--brokers", "3", "--topic", TOPIC)
    cluster.inject("kill-leader", topic=TOPIC, when="next-record")

    assert publish(new_producer(cluster, {"acks": acks}), b"order-1")

    cluster.wait("kill-leader")
    assert cluster.fired("kill-leader") == 1
    assert stored_orders(cluster) == [b"order-1"] * copies


@pytest.mark.parametrize(
    ("send", "copies"),
    [
        pytest.param(publish_unchecked, 0, id="bug: the delivery error is ignored"),
        pytest.param(publish, 1, id="fix: the order stays in the outbox"),
    ],
)
def test_full_disk(ringfence: StartCluster, send: Callable[[Producer, bytes], bool], copies: int) -> None:
    cluster = ringfence("--topic", TOPIC)
    # Stands in for an outage that outlasts the delivery timeout.
    producer = new_producer(cluster, {"retries": 0})
    cluster.inject("disk-full", topic=TOPIC)

    outbox = [order for order in [b"order-1"] if not send(producer, order)]
    assert cluster.fired("disk-full") > 0
    cluster.clear()
    for order in outbox:
        assert send(producer, order)

    assert stored_orders(cluster) == [b"order-1"] * copies


@pytest.mark.parametrize(
    ("options", "refused"),
    [
        pytest.param({"after": 2}, [3], id="the third request"),
        pytest.param({"probability": 0.3, "seed": 7}, [1, 7], id="the same random requests in each run"),
    ],
)
def test_chosen_requests(ringfence: StartCluster, options: dict[str, float], refused: list[int]) -> None:
    cluster = ringfence("--topic", TOPIC)
    # Clients do not retry this error, so each order is one request.
    cluster.inject("fail-requests", error="INVALID_RECORD", **options)
    producer = new_producer(cluster, {})

    assert [number for number in range(1, 11) if not publish(producer, b"order-%d" % number)] == refused
    assert cluster.fired("fail-requests") == len(refused)
