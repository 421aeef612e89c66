"""Power cuts below the file system. Run as root, with ringfence in PATH.

`record` runs a broker on a device through dm-log-writes, which logs each write once a flush or FUA has made it durable,
and adds a mark for each acknowledgement. `replay` rebuilds the device as it was at points of that log. From each such
state, the broker must recover every record that had been acknowledged.
"""

import argparse
import fcntl
import json
import os
import random
import struct
import sys
import tempfile
from collections import Counter, namedtuple
from contextlib import ExitStack, contextmanager
from pathlib import Path

from brokers import Broker, Etcd, Writer, free_address, run

FLUSH, FUA, DISCARD, MARK = 1, 2, 4, 8
LOG_MAGIC = 0x6A736677736872
DM_TARGET_MSG = 0xC138FD0E
# With little memory, checkpoints come soon.
SETTINGS = ["--cores=2", "--pretend-cores=2", "--memory-bytes=16MiB", "--set=broker.session.timeout.ms=10000"]
Entry = namedtuple("Entry", "position length flags data_at mark")


class Recorder:
    """Writes records whose keys are their topics and offsets, and marks how many of them are acknowledged."""

    def __init__(self, name):
        self.name, self.counts = name, Counter()

    def mark(self, text):
        # Not through dmsetup: while that starts, a later flush could hide a missing one.
        message = struct.pack("=Q", 0) + f"mark {text}\0".encode()
        header = struct.pack("=3I2I20xQ128s129s7x", 4, 0, 0, 312 + len(message), 312, 0, self.name.encode(), b"")
        with open("/dev/mapper/control", "rb") as control:
            fcntl.ioctl(control, DM_TARGET_MSG, bytearray(header + message))

    def write(self, writer, topic, count=1, size=100):
        offsets = range(self.counts[topic], self.counts[topic] + count)
        writer.write(topic, [(f"{topic}/{offset}", b"x" * size) for offset in offsets])
        self.counts[topic] += count
        self.mark(f"acknowledged:{topic}:{self.counts[topic]}")


def repeat_until(broker, metric, least, step):
    """Repeats a step at least that often, and until it has had its effect."""
    before = broker.metric(metric)
    for number in range(1, 500):
        step()
        if number >= least and broker.metric(metric) > before:
            return
    raise AssertionError(f"{metric} does not rise")


def truncate(recorder, first, second):
    """An unclean election takes records from the first broker, and gives their offsets to others."""
    first.cli("topics", "create", "forked", "--replica-assignment=1:2", "--config=min.insync.replicas=1")
    recorder.write(Writer(first), "forked", 5)
    second.stop()
    Writer(first).write("forked", [("given up", b"y" * 3000)] * 20)
    first.stop()
    second.start()
    second.cli("elect", "--type=unclean", "--topic=forked", "--confirm")
    writer = Writer(second)
    writer.write("forked", [(f"forked/{offset}", b"x") for offset in range(5, 8)])
    recorder.counts["forked"] = 8
    recorder.mark("phase:truncation")
    first.start()
    second.cli("cluster", "wait", "--timeout=5m")
    assert first.metric("log_cut_bytes_total") > 0, "nothing was truncated"
    for _ in range(5):
        recorder.write(writer, "forked", 3, 1000)


def run_workload(recorder, first, second):
    topics, writer = [f"topic{number}" for number in range(6)], Writer(first)
    for topic in topics:
        first.cli("topics", "create", topic, "--replica-assignment=1")
    recorder.mark("phase:first-writes")
    for topic in topics * 3:
        recorder.write(writer, topic)
    recorder.mark("phase:extents")
    repeat_until(first, "extents_total", 3, lambda: recorder.write(writer, topics[0], 4, 300_000))
    recorder.mark("phase:checkpoints")
    repeat_until(first, "checkpoints_total", 8, lambda: [recorder.write(writer, it, 10, 5000) for it in topics])
    recorder.mark("phase:stop")
    truncate(recorder, first, second)


@contextmanager
def mounted(device, point):
    run("mount", "--mkdir", device, point)
    try:
        yield point
    finally:
        run("umount", point)


def record(options, work):
    for device in options.device, options.log:
        if run("wipefs", "--noheadings", device):
            sys.exit(f"{device} holds data; if it may be destroyed, run: wipefs --all {device}")
    recorder, sectors = Recorder(f"ringfence-{os.getpid()}"), int(run("blockdev", "--getsz", options.device))
    # A replay copies the device for each state, so only its beginning is used.
    sectors = min(sectors, 4 << 20)
    with ExitStack() as stack:
        run("dmsetup", "create", recorder.name, "--table", f"0 {sectors} log-writes {options.device} {options.log}")
        stack.callback(run, "dmsetup", "remove", "--retry", recorder.name)
        recorder.mark(f"bytes:{sectors * 512}")
        run(f"mkfs.{options.file_system}", "-q", f"/dev/mapper/{recorder.name}")
        data = stack.enter_context(mounted(f"/dev/mapper/{recorder.name}", work / "mount"))
        flags = [*SETTINGS, f"--metadata=etcd://{stack.enter_context(Etcd(work)).address}"]
        first = Broker(data / "data", work / "1.log", "--node-id=1", *flags, program=options.program)
        second = Broker(work / "second", work / "2.log", "--node-id=2", *flags)
        run_workload(recorder, stack.enter_context(first), stack.enter_context(second))
        recorder.mark("end")


def read_log(log):
    """Returns the block size and the entries up to the last mark. Each entry is a block, followed by its data."""
    magic, _, count, block = struct.unpack("<3QI", os.pread(log, 28, 0))
    assert magic == LOG_MAGIC, "this is no log of dm-log-writes"
    entries, at = [], block
    for _ in range(count):
        header = os.pread(log, block, at)
        sector, sectors, flags, length = struct.unpack_from("<4Q", header)
        mark = header[32 : 32 + length].decode() if flags & MARK else None
        if mark == "end":
            return block, entries
        entries.append(Entry(sector * block, sectors * block, flags, at + block, mark))
        at += block + (0 if flags & DISCARD else sectors * block)
    raise AssertionError("the recording did not end")


def choose_states(entries, wanted):
    """Returns indexes with their phases. Each phase gets an equal share, half of it directly after acknowledgements."""
    groups, phase = {}, None
    for index, entry in enumerate(entries):
        if entry.mark and entry.mark.startswith("phase:"):
            phase = entry.mark.removeprefix("phase:")
        elif phase:
            groups.setdefault((phase, bool(entry.mark)), []).append(index)
    for indexes in groups.values():
        random.Random(len(indexes)).shuffle(indexes)
    turns = [(rank, index, phase) for (phase, _), indexes in groups.items() for rank, index in enumerate(indexes)]
    assert len(turns) >= wanted, f"the log has only {len(turns)} states"
    return {index: phase for _, index, phase in sorted(turns)[:wanted]}


def apply(log, image, entry):
    """The image stays sparse, so that it is copied quickly. A discard may leave any content, also the old one."""
    if entry.length and not entry.flags & DISCARD:
        data = os.pread(log, entry.length, entry.data_at)
        if data != os.pread(image, entry.length, entry.position):
            os.pwrite(image, data, entry.position)


def recovered_keys(data, work):
    """With their offsets. Without its etcd the broker recovers but does not serve, and a clean stop completes its segments."""
    broker = Broker(data, work / "replay.log", "--node-id=1", f"--metadata=etcd://{free_address()}", *SETTINGS)
    try:
        broker.launch()
        broker.wait_until("it has recovered", lambda: broker.log.read_text().count("shard recovered") == 2)
        assert broker.stop() == 0, broker.log.read_text()[-2000:]
    finally:
        broker.kill()
    # `dump` refuses a directory without files.
    if not any((data / "logs").glob("*/*.log")):
        return set()
    lines = map(json.loads, run("ringfence", "dump", "--records", "--json", data / "logs").splitlines())
    return {(line["offset"], line["key"]) for line in lines if line["what"] == "record"}


def check_state(block, acknowledged, work):
    run("cp", "--sparse=always", work / "image", work / "state")
    device = run("losetup", "--find", "--show", f"--sector-size={block}", work / "state").strip()
    try:
        with mounted(device, work / "mount") as point:
            keys = recovered_keys(point / "data", work)
    finally:
        run("losetup", "--detach", device)
        (work / "state").unlink()
    for topic, count in acknowledged.items():
        lost = [offset for offset in range(count) if (offset, f"{topic}/{offset}") not in keys]
        assert not lost, f"{topic} has lost {len(lost)} of {count} acknowledged records, from offset {lost[0]}"


def replay(options, work):
    with options.log.open("rb") as log, (work / "image").open("w+b") as image:
        block, entries = read_log(log.fileno())
        states, acknowledged = choose_states(entries, options.states), {}
        for index, entry in enumerate(entries):
            match (entry.mark or "").split(":"):
                case ["bytes", size]:
                    image.truncate(int(size))
                case ["acknowledged", topic, count]:
                    acknowledged[topic] = int(count)
            apply(log.fileno(), image.fileno(), entry)
            if index in states:
                try:
                    check_state(block, acknowledged, work)
                except AssertionError as error:
                    sys.exit(f"after entry {index}, in the phase {states[index]}: {error}")
    print(f"{len(states)} states hold all that was acknowledged: {dict(Counter(states.values()))}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    recording = commands.add_parser("record", help="needs etcd and python3-confluent-kafka")
    recording.add_argument("device", type=Path, help="an empty block device of at least 2 GiB, which is overwritten")
    recording.add_argument("log", type=Path, help="an empty block device of at least 1 GiB for the log")
    recording.add_argument("--file-system", choices=["ext4", "xfs"], default="ext4")
    recording.add_argument("--program", default="ringfence", help="the broker on the device")
    recording.set_defaults(command=record)
    replaying = commands.add_parser("replay")
    replaying.add_argument("log", type=Path, help="that device, or a copy of it")
    replaying.add_argument("--states", type=int, default=200)
    replaying.set_defaults(command=replay)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        options.command(options, Path(work))


if __name__ == "__main__":
    main()
