"""What the Python suites share: checks with time limits, and what each client must be able to do.

A suite is a `Client` (below), made from one library, and a call of `main`. Everything goes through the library's own
public interface; this file only says what must come out.
"""

import argparse
import logging
import os
import signal
import sys
import threading
import time
from typing import NamedTuple, Optional

# The errors of the protocol that are expected somewhere here, by their numbers.
OFFSET_OUT_OF_RANGE = 1
UNKNOWN_TOPIC_OR_PARTITION = 3
MESSAGE_TOO_LARGE = 10
INVALID_TOPIC = 17
LEADER_NOT_AVAILABLE = 5
NOT_LEADER = 6
TOPIC_ALREADY_EXISTS = 36
INVALID_PARTITIONS = 37
INVALID_REPLICATION_FACTOR = 38
INVALID_CONFIG = 40

CHECK_SECONDS = 150
LOAD_SECONDS = 600
LOAD_PARTITIONS = 6
KEPT = 150


class Record(NamedTuple):
    key: Optional[bytes]
    value: Optional[bytes]
    headers: list
    time: int


class Found(NamedTuple):
    """A record as it was read; `stamped` when its time is the broker's."""

    offset: int
    record: Record
    stamped: bool = False


class Mismatch(Exception):
    """Something else came than was expected."""


class Missing(Exception):
    """The client has no such function."""


class Late(BaseException):
    """A check took too long. No Exception, so that no client swallows it."""


class Client:
    """What a suite has to provide. Times are milliseconds since 1970."""

    name = "?"
    codecs = ["none", "gzip", "snappy", "lz4", "zstd"]
    null_headers = True

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap

    def code(self, error):
        """Kafka's number for an exception of the library, or None."""
        raise NotImplementedError

    def create(self, topic, partitions=1, replicas=1, **configs):
        """Creates a topic; `_` in the name of a setting is a dot."""
        raise NotImplementedError

    def delete(self, topic):
        raise NotImplementedError

    def topics(self):
        """{name: number of partitions}"""
        raise NotImplementedError

    def brokers(self):
        """The ids of the brokers, and that of the controller."""
        raise NotImplementedError

    def settings(self, topic):
        """{setting: (value, whether it was set for this topic)}"""
        raise NotImplementedError

    def alter(self, topic, changes):
        """Sets settings, or takes them back where the value is None."""
        raise NotImplementedError

    def grow(self, topic, partitions):
        raise NotImplementedError

    def cut(self, topic, partition, offset):
        """Deletes the records below an offset; returns the first one left."""
        raise NotImplementedError

    def write(self, topic, partition, records, codec="none", idempotent=True, acks="all"):
        """Writes records and returns their offsets."""
        raise NotImplementedError

    def read(self, topic, starts):
        """Reads from {partition: offset} to the ends: {partition: [Found]}."""
        raise NotImplementedError

    def follow(self, topic, starts):
        """As read, while others write and leaders change; perhaps not up to the ends."""
        return self.read(topic, starts)

    def offset(self, topic, partition, which):
        """The offset that is earliest, latest, that of the latest time (max), or the first from a time on (None without one)."""
        raise NotImplementedError

    def sender(self, topic):
        """For load: has send(partition, value, done), which calls done(error, offset), wait() for some of that, and close()."""
        raise NotImplementedError


def equal(came, expected, what):
    if came == expected:
        return
    if isinstance(came, list) and isinstance(expected, list):
        equal(len(came), len(expected), f"the length of {what}")
        place = next(place for place, pair in enumerate(zip(came, expected)) if pair[0] != pair[1])
        equal(came[place], expected[place], f"{what}, at {place},")
    raise Mismatch(f"{what} should be {short(expected)}, but is {short(came)}")


def short(thing):
    text = repr(thing)
    return text if len(text) < 300 else f"{text[:200]} ... {text[-80:]}"


def eventually(look, expected, what):
    """For what brokers tell each other a moment later. The time limit of the check ends it."""
    deadline = time.monotonic() + 100
    while (came := look()) != expected:
        if time.monotonic() > deadline:
            equal(came, expected, what)
        time.sleep(0.05)


class Report:
    """Prints a line for each check."""

    def __init__(self, client):
        self.client = client
        self.failed = False

    def check(self, name, function, *arguments, seconds=CHECK_SECONDS):
        name = f"{self.client.name}/{name}"
        signal.signal(signal.SIGALRM, self.late)
        # Once more each second, should a callback have swallowed the first.
        signal.setitimer(signal.ITIMER_REAL, seconds, 1)
        try:
            function(*arguments)
            line = f"ok {name}"
        except Missing as missing:
            line = f"skip {name}: {missing}"
        except Late:
            line = f"not ok {name}: no end after {seconds} s"
        except Exception as error:  # whatever a library throws is a result here
            line = f"not ok {name}: {type(error).__name__}: {error}"
        signal.setitimer(signal.ITIMER_REAL, 0)
        self.failed |= line.startswith("not ok")
        print(" ".join(line.split()), flush=True)

    def refused(self, name, code, function, *arguments):
        """A check that a call fails with one error of the protocol."""

        def call():
            try:
                came = function(*arguments)
            except (Missing, NotImplementedError):
                raise
            except Exception as error:
                if self.client.code(error) != code:
                    raise Mismatch(f"error {code} should come, but {type(error).__name__}: {error}") from error
            else:
                raise Mismatch(f"error {code} should come, but {short(came)}")

        self.check(f"refused-{name}", call)

    @staticmethod
    def late(_signal, _frame):
        raise Late


def samples(padding=0, nothing=None):
    """One of each kind: empty is not null, names of headers repeat, bytes are any bytes."""
    time = now()
    every = bytes(range(256))
    headers = [("a", b"1"), ("a", b"2"), ("", b""), ("null", nothing), ("gr\u00fc\u00df", every)]
    return [
        Record(b"key", b"value" + b"-" * padding, [], time),
        Record(None, b"", [], time + 1),
        Record(b"", None, [], time + 2),
        Record(every, every[::-1], headers, time + 3),
        Record(b"key", b"more", [("h", b"")], time),
    ]


def numbered(records, first=0):
    return [Found(first + number, record) for number, record in enumerate(records)]


def now():
    return int(time.time() * 1000)


class Everything:
    """The phase `all`."""

    def __init__(self, client, report, prefix):
        self.client = client
        self.report = report
        self.prefix = f"{prefix}-{client.name}"

    def run(self):
        check = self.report.check
        check("cluster", self.cluster)
        check("topics", self.topics)
        # Each batch seals the segment before it, for Kafka's own tool to read.
        check("codec-topic", lambda: self.create(self.topic("codecs"), 2 * len(self.client.codecs), segment_ms=1))
        for number, codec in enumerate(self.client.codecs):
            check(f"{codec}-idempotent", self.codec, codec, 2 * number, True)
            check(f"{codec}", self.codec, codec, 2 * number + 1, False)
        check("compressed", self.compressed)
        for codec in self.client.codecs:
            check(f"recompressed-{codec}", self.recompressed, codec)
        check("acks", self.acks)
        check("offsets", self.offsets)
        check("times", self.times)
        check("latest-time", self.latest_time)
        check("append-time", self.append_time)
        check("large", self.large)
        check("many-partitions", self.many_partitions)
        check("settings", self.settings)
        check("alter-settings", self.alter_settings)
        check("more-partitions", self.more_partitions)
        check("delete-records", self.delete_records)
        check("delete-topic", self.delete_topic)
        check("delete-busy-topic", self.delete_busy_topic)
        self.wrong_calls()

    def topic(self, name):
        return f"{self.prefix}-{name}"

    def create(self, topic, partitions=1, **configs):
        """Creates a topic and waits until the brokers know it."""
        self.client.create(topic, partitions, **configs)
        eventually(lambda: self.client.topics().get(topic), partitions, "its number of partitions")

    def cluster(self):
        brokers, controller = self.client.brokers()
        if controller not in brokers:
            raise Mismatch(f"the controller {controller} should be one of the brokers {brokers}")

    def topics(self):
        self.create(self.topic("three"), 3)

    def codec(self, codec, partition, idempotent):
        """Two batches come back as they were."""
        topic = self.topic("codecs")
        nothing = None if self.client.null_headers else b""
        first, second = samples(5000, nothing), samples(0, nothing)
        options = {"codec": codec, "idempotent": idempotent}
        equal(self.client.write(topic, partition, first, **options), [0, 1, 2, 3, 4], "offsets")
        equal(self.client.write(topic, partition, second, **options), [5, 6, 7, 8, 9], "offsets")
        equal(self.client.read(topic, {partition: 0})[partition], numbered(first + second), "what was read")

    def compressed(self):
        """Clients that misread the versions on offer send uncompressed in silence: then this is too large."""
        topic = self.topic("small")
        self.create(topic, max_message_bytes=2000)
        wide = [Record(None, b"wide " * 4000, [], now())]
        codecs = [codec for codec in self.client.codecs if codec != "none"]
        for number, codec in enumerate(codecs):
            equal(self.client.write(topic, 0, wide, codec), [number], f"offsets with {codec}")
        equal(self.client.read(topic, {0: 0})[0], numbered(wide * len(codecs)), "what was read")

    def recompressed(self, codec):
        """The client reads what the broker compressed, in several blocks."""
        topic = self.topic(f"stores-{codec}")
        self.create(topic, compression_type=codec.replace("none", "uncompressed"))
        records = [Record(b"k", b"wide %d " % number * 30000, [], now()) for number in range(2)]
        equal(self.client.write(topic, 0, records, "gzip" if codec == "none" else "none"), [0, 1], "offsets")
        equal(self.client.read(topic, {0: 0})[0], numbered(records), "what was read")

    def acks(self):
        topic = self.topic("acks")
        self.create(topic)
        records = samples(nothing=b"")
        self.client.write(topic, 0, records, idempotent=False, acks=0)
        # Nobody says when these are there.
        eventually(lambda: self.client.offset(topic, 0, "latest"), len(records), "the end")
        equal(self.client.write(topic, 0, records, idempotent=False, acks=1), [5, 6, 7, 8, 9], "offsets")
        equal(self.client.read(topic, {0: 0})[0], numbered(records * 2), "what was read")

    def offsets(self):
        """Reads begin where they shall, also within a compressed batch."""
        topic = self.topic("offsets")
        self.create(topic)
        records = [Record(None, b"%d" % number, [], now()) for number in range(100)]
        self.client.write(topic, 0, records, "gzip")
        equal(self.client.offset(topic, 0, "earliest"), 0, "the start")
        equal(self.client.offset(topic, 0, "latest"), 100, "the end")
        for start in (1, 57, 99, 100):
            equal(self.client.read(topic, {0: start})[0], numbered(records[start:], start), f"from {start} on")

    def times(self):
        topic = self.topic("times")
        self.create(topic)
        start = now() - 60_000
        for seconds in (10, 30, 20, 40, 40, 5):
            self.client.write(topic, 0, [Record(None, b"%d" % seconds, [], start + 1000 * seconds)])
        for seconds, offset in ((0, 0), (10, 0), (11, 1), (20, 1), (31, 3), (40, 3), (41, None)):
            equal(self.client.offset(topic, 0, start + 1000 * seconds), offset, f"the first from {seconds} s on")

    def latest_time(self):
        equal(self.client.offset(self.topic("times"), 0, "max"), 3, "the first of the latest time")

    def append_time(self):
        topic = self.topic("append-time")
        self.create(topic, message_timestamp_type="LogAppendTime")
        before = now()
        self.client.write(topic, 0, [Record(b"k", b"v", [], 1)])
        [found] = self.client.read(topic, {0: 0})[0]
        if not (found.stamped and before - 1000 <= found.record.time <= now() + 1000):
            raise Mismatch(f"the time should be the broker's, about {before}, but is {short(found)}")

    def large(self):
        """More than consumers ask for at once, next to small ones."""
        topic = self.topic("large")
        self.create(topic, max_message_bytes=8 << 20)
        records = [Record(b"k", os.urandom(size), [], now()) for size in (10, 5 << 20, 10, 1 << 20)]
        for number, record in enumerate(records):
            equal(self.client.write(topic, 0, [record]), [number], "offsets")
        equal(self.client.read(topic, {0: 0})[0], numbered(records), "what was read")

    def many_partitions(self):
        topic, count = self.topic("many"), 40
        self.create(topic, count)
        records = {number: [Record(b"%d" % number, b"v", [], now())] for number in range(count)}
        for number in range(0, count, 8):
            self.client.write(topic, number, records[number])
        expected = {number: numbered(records[number]) if number % 8 == 0 else [] for number in range(count)}
        equal(self.client.read(topic, dict.fromkeys(range(count), 0)), expected, "what was read")

    def settings(self):
        topic = self.topic("settings")
        self.create(topic, retention_ms=3_600_000)
        equal(self.client.settings(topic).get("retention.ms"), ("3600000", True), "retention.ms")
        equal(self.client.settings(topic).get("retention.bytes"), ("-1", False), "retention.bytes")

    def alter_settings(self):
        topic = self.topic("settings")
        self.client.alter(topic, {"retention.bytes": "1000000", "retention.ms": None})
        eventually(lambda: self.client.settings(topic).get("retention.bytes"), ("1000000", True), "retention.bytes")
        equal(self.client.settings(topic).get("retention.ms"), ("604800000", False), "retention.ms")

    def more_partitions(self):
        topic = self.topic("grows")
        self.create(topic)
        self.client.grow(topic, 3)
        eventually(lambda: self.client.topics().get(topic), 3, "its number of partitions")
        records = samples(nothing=b"")
        equal(self.client.write(topic, 2, records), [0, 1, 2, 3, 4], "offsets")
        equal(self.client.read(topic, {2: 0})[2], numbered(records), "what was read")

    def delete_records(self):
        topic = self.topic("cut")
        self.create(topic)
        records = samples(nothing=b"")
        self.client.write(topic, 0, records)
        equal(self.client.cut(topic, 0, 3), 3, "the first one left")
        equal(self.client.offset(topic, 0, "earliest"), 3, "the start")
        equal(self.client.read(topic, {0: 3})[0], numbered(records[3:], 3), "what was read")
        self.report.refused("deleted-offset", OFFSET_OUT_OF_RANGE, self.client.read, topic, {0: 2})
        self.report.refused("delete-beyond-end", OFFSET_OUT_OF_RANGE, self.client.cut, topic, 0, 99)

    def delete_topic(self):
        """A topic of the same name begins anew."""
        topic = self.topic("deleted")
        self.create(topic)
        self.client.delete(topic)
        eventually(lambda: topic in self.client.topics(), False, "whether it is listed")
        self.create(topic)
        self.client.write(topic, 0, samples(nothing=b""))
        self.recreate(topic)
        eventually(lambda: self.reborn_end(topic), 0, "the end of the new topic")
        records = samples(nothing=b"")
        equal(self.client.write(topic, 0, records), [0, 1, 2, 3, 4], "offsets")
        equal(self.client.read(topic, {0: 0})[0], numbered(records), "what was read")

    def delete_busy_topic(self):
        """An idempotent producer that is writing meanwhile goes on in the new topic."""
        topic = self.topic("reborn")
        self.create(topic)
        sender = self.client.sender(topic)
        errors, over, sent = [], threading.Event(), [0]

        def write():
            while not over.is_set():
                sender.send(0, b"%d" % sent[0], lambda error, _offset: errors.append(error) if error else None)
                sent[0] += 1
                time.sleep(0.002)
            sender.close()

        thread = threading.Thread(target=write)
        thread.start()
        try:
            eventually(lambda: self.client.offset(topic, 0, "latest") > 100, True, "whether it writes")
            self.recreate(topic)
            eventually(lambda: self.reborn_end(topic) > 100, True, "whether it goes on")
        finally:
            over.set()
            thread.join()
        equal(errors[:1], [], "errors")
        numbers = [int(one.record.value) for one in self.client.read(topic, {0: 0})[0]]
        equal(numbers, list(range(numbers[0], sent[0])), "what was read")

    def recreate(self, topic):
        """A producer that has written to the topic may create it first, with any refresh of its metadata."""
        self.client.delete(topic)
        try:
            self.create(topic)
        except Exception as error:
            if self.client.code(error) != TOPIC_ALREADY_EXISTS:
                raise

    def reborn_end(self, topic):
        """Where the writer made the topic, nobody waited until it is served."""
        try:
            return self.client.offset(topic, 0, "latest")
        except Exception as error:
            if self.client.code(error) not in (UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, NOT_LEADER):
                raise
            return -1

    def wrong_calls(self):
        refused, client = self.report.refused, self.client
        there, nowhere = self.topic("three"), self.topic("nowhere")
        large = [Record(None, os.urandom(3000), [], now())]
        refused("large-record", MESSAGE_TOO_LARGE, client.write, self.topic("small"), 0, large)
        refused("offset-beyond-end", OFFSET_OUT_OF_RANGE, client.read, there, {0: 1000})
        refused("create-twice", TOPIC_ALREADY_EXISTS, client.create, there)
        refused("topic-name", INVALID_TOPIC, client.create, self.topic("not valid!"))
        refused("no-partitions", INVALID_PARTITIONS, client.create, nowhere, 0)
        refused("too-many-replicas", INVALID_REPLICATION_FACTOR, client.create, nowhere, 1, 99)
        refused("unknown-setting", INVALID_CONFIG, lambda: client.create(nowhere, no_such_setting=1))
        refused("wrong-setting", INVALID_CONFIG, lambda: client.create(nowhere, retention_ms="soon"))
        refused("alter-unknown-setting", INVALID_CONFIG, client.alter, there, {"no.such.setting": "1"})
        refused("settings-of-unknown-topic", UNKNOWN_TOPIC_OR_PARTITION, client.settings, nowhere)
        refused("fewer-partitions", INVALID_PARTITIONS, client.grow, there, 2)
        refused("grow-unknown-topic", UNKNOWN_TOPIC_OR_PARTITION, client.grow, nowhere, 2)
        refused("delete-unknown-topic", UNKNOWN_TOPIC_OR_PARTITION, client.delete, nowhere)


def kept(partition, offset):
    """What belongs at an offset, so that two processes agree without a word."""
    return Record(b"%d" % partition, b"record %d" % offset * 20, [("o", b"%d" % offset)], 1_700_000_000_000 + offset)


def write_kept(client, topic):
    client.create(topic, len(client.codecs), retention_ms=-1)
    for partition, codec in enumerate(client.codecs):
        records = [kept(partition, offset) for offset in range(KEPT)]
        equal(client.write(topic, partition, records, codec), list(range(KEPT)), "offsets")


def check_kept(client, topic):
    """All there once, and writing goes on."""
    partitions = range(len(client.codecs))
    for partition, found in client.read(topic, dict.fromkeys(partitions, 0)).items():
        end = max(len(found), KEPT)
        equal(found, numbered(kept(partition, offset) for offset in range(end)), f"partition {partition}")
        more = [kept(partition, offset) for offset in range(end, end + 5)]
        equal(client.write(topic, partition, more, client.codecs[partition]), list(range(end, end + 5)), "offsets")
        equal(client.read(topic, {partition: end})[partition], numbered(more, end), "what was written on")


class Follower(threading.Thread):
    """Reads on with one consumer while leaders change."""

    def __init__(self, client, topic):
        super().__init__(daemon=True)
        self.client = client
        self.topic = topic
        self.found = {partition: [] for partition in range(LOAD_PARTITIONS)}
        self.over = False
        self.error = None

    def run(self):
        try:
            while not self.over:
                self.go_on(self.client.follow)
                time.sleep(0.05)
        except Exception as error:  # the check tells it
            self.error = error

    def go_on(self, read):
        starts = {partition: found[-1].offset + 1 if found else 0 for partition, found in self.found.items()}
        for partition, found in read(self.topic, starts).items():
            self.found[partition] += found

    def finish(self, kept):
        """What it read must be what is there."""
        self.over = True
        self.join()
        if self.error:
            raise self.error
        self.go_on(self.client.read)
        for partition, found in kept.items():
            equal(self.found[partition], found, f"what was read of partition {partition} while leaders changed")


class Load:
    """The phase `load`: numbers to each partition while brokers are killed, then nothing lost, doubled or out of order."""

    def __init__(self, client, reader, prefix, until):
        self.client = client
        self.topic = f"{prefix}-{client.name}-load"
        self.until = until
        self.sent = self.done = 0
        self.counting = threading.Lock()
        self.offsets = {}
        self.errors = []
        self.kept = {}
        self.follower = Follower(reader, self.topic)

    def write(self):
        self.client.create(self.topic, LOAD_PARTITIONS, 3, min_insync_replicas=2)
        self.follower.start()
        sender = self.client.sender(self.topic)
        number = 0
        while not os.path.exists(self.until):
            for partition in range(LOAD_PARTITIONS):
                sender.send(partition, b"%d" % number, self.noting(partition, number))
                self.sent += 1
            number += 1
            if number == 100:
                print(f"# {self.client.name} writes", flush=True)
            while self.sent - self.done > 1000:
                sender.wait()
            time.sleep(0.005)  # steady, so that brokers are killed amid it and not after
        sender.close()
        equal(number >= 100, True, "whether there was time for 100 numbers")
        eventually(lambda: self.done, self.sent, "the number of answers")
        if self.errors:
            raise Mismatch(f"all {self.sent} should be taken, but {len(self.errors)} were not: {self.errors[0]}")

    def noting(self, partition, number):
        def done(error, offset):
            if error:
                self.errors.append(error)
            else:
                self.offsets[partition, number] = offset
            # kafka-python calls this in the writing thread too, when the response has come before the callback is set.
            with self.counting:
                self.done += 1

        return done

    def read(self):
        self.kept = self.client.read(self.topic, dict.fromkeys(range(LOAD_PARTITIONS), 0))
        for partition, found in self.kept.items():
            numbers = [int(one.record.value) for one in found]
            equal(numbers, sorted(set(numbers)), f"the order in partition {partition}")
            acked = {number: offset for (at, number), offset in self.offsets.items() if at == partition}
            lost = sorted(acked.keys() - set(numbers))
            equal(lost, [], f"what is lost of partition {partition}")
            moved = [one for one in found if acked.get(int(one.record.value), -1) not in (-1, one.offset)]
            equal(moved, [], f"what is not at the offset that was answered in partition {partition}")
        print(f"# {self.client.name}: {self.done} records", flush=True)

    def followed(self):
        self.follower.finish(self.kept)


def main(make):
    """Runs one phase with the client that `make` makes."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--bootstrap", required=True)
    parser.add_argument("--phase", choices=["all", "write", "check", "load"], default="all")
    parser.add_argument("--prefix", required=True)
    parser.add_argument("--until", help="load goes on until this file exists")
    options = parser.parse_args()
    logging.disable()  # retries are no news here
    client = make(options.bootstrap)
    report = Report(client)
    topic = f"{options.prefix}-{client.name}-kept"
    if options.phase == "all":
        Everything(client, report, options.prefix).run()
    elif options.phase == "write":
        report.check("write", write_kept, client, topic)
    elif options.phase == "check":
        report.check("kept", check_kept, client, topic)
    else:
        load = Load(client, make(options.bootstrap), options.prefix, options.until or parser.error("load needs --until"))
        report.check("load", load.write, seconds=LOAD_SECONDS)
        report.check("load-kept", load.read, seconds=CHECK_SECONDS)
        report.check("load-followed", load.followed, seconds=CHECK_SECONDS)
    # Threads of a client that hangs must not keep the process.
    sys.stdout.flush()
    os._exit(report.failed)
