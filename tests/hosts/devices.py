"""In the guest: what a broker sends to an NVMe drive, and what it does when one fails.

usage: devices.py syncs DEVICE FILE_SYSTEM | flakey DEVICE | unplug DEVICE DEVICE
"""

import os
import re
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from brokers import Broker, Writer, run, until
from power_cuts import mounted

TRACING = Path("/sys/kernel/tracing")
WRITES = 100
ONE_ATTEMPT = {"enable.idempotence": False, "retries": 0, "message.timeout.ms": 60_000}


def formatted(device, file_system, point):
    run("wipefs", "--all", device)
    run(f"mkfs.{file_system}", "-q", device)
    return mounted(device, point)


def numbered(first, last):
    return [(str(key), b"x") for key in range(first, last)]


def trace(writer, device):
    """Returns the completions of the drive and the handovers to io_uring's workers, with a marker around each write."""
    events = [TRACING / "events" / name for name in ("block/block_rq_complete", "io_uring/io_uring_queue_async_work")]
    (TRACING / "trace").write_text("")
    (TRACING / "trace_clock").write_text("global")
    (events[0] / "filter").write_text(f"dev == {os.major(device) << 20 | os.minor(device)}")
    for event in events:
        (event / "enable").write_text("1")
    with (TRACING / "trace_marker").open("wb", buffering=0) as marker:
        for record in numbered(1, WRITES + 1):
            marker.write(b"sent")
            writer.write("orders", [record])
            marker.write(b"acknowledged")
    for event in events:
        (event / "enable").write_text("0")
    return (TRACING / "trace").read_text()


def syncs(work, device, file_system):
    with formatted(device, file_system, work / "mount") as data, Broker(data / "data", work / "log") as broker:
        broker.cli("topics", "create", "orders")
        writer = Writer(broker)
        writer.write("orders", numbered(0, 1))
        text = trace(writer, os.stat(device).st_rdev)
    spans = re.findall(r"write: sent(.*?)write: acknowledged", text, re.DOTALL)
    assert len(spans) == WRITES, f"the trace has {len(spans)} writes"
    for span in spans:
        # W is a write. An F after it is FUA, and an F on its own a flush.
        completed = " ".join(re.findall(r"block_rq_complete: \S+ (\w+) .*\[0\]", span))
        assert re.search(r"WF|W\w* .*\bF", completed), f"acknowledged after only: {completed}"
    handed_over = sum("queue_async_work" in span for span in spans)
    print(f"{handed_over} of {WRITES} journal writes went to a worker thread")


def flakey(work, device):
    """Writes fail for a while. The shard stays fenced although the drive recovers, and a restart brings everything back."""

    def load(target):
        run("dmsetup", "reload", "flakey", "--table", f"0 {sectors} {target}")
        run("dmsetup", "suspend", "--nolockfs", "flakey")
        run("dmsetup", "resume", "flakey")

    sectors, mapped = int(run("blockdev", "--getsz", device)), "/dev/mapper/flakey"
    run("dmsetup", "create", "flakey", "--table", f"0 {sectors} linear {device} 0")
    with formatted(mapped, "ext4", work / "mount") as data, Broker(data / "data", work / "log") as broker:
        broker.cli("topics", "create", "orders")
        writer = Writer(broker, **ONE_ATTEMPT)
        writer.write("orders", numbered(0, 50))
        load(f"flakey {device} 0 0 3600 1 error_writes")
        assert not writer.attempt("orders", numbered(50, 51)), "a failed write was acknowledged"
        load(f"linear {device} 0")
        assert not writer.attempt("orders", numbered(50, 51)), "a fenced shard took a write"
        assert broker.readiness()[0] == 503, "a fenced broker is ready"
        assert broker.keys("orders") == [str(key) for key in range(50)], "a fenced shard serves no reads"
    with mounted(mapped, work / "mount"), broker:
        Writer(broker).write("orders", numbered(50, 60))
        assert broker.keys("orders") == [str(key) for key in range(60)], "the restart changed the records"
    run("dmsetup", "remove", "--retry", "flakey")


def unplug(work, *devices):
    """The second drive is removed from the bus. Its partition fails, the other serves, and its return restores all."""
    points = [work / "first", work / "second"]
    flags = "--pretend-cores=2", f"--set=metadata.log.dir={work}/metadata"
    broker = Broker(",".join(map(str, points)), work / "log", *flags)
    with ExitStack() as stack:
        for device, point in zip(devices, points, strict=True):
            stack.enter_context(formatted(device, "xfs", point))
        stack.enter_context(broker).cli("topics", "create", "orders", "--partitions=2")
        writer = Writer(broker, **ONE_ATTEMPT)
        for partition in 0, 1:
            writer.write("orders", numbered(0, 20), partition)
        Path("/sys/block", Path(devices[1]).resolve().name, "device/device/remove").write_text("1")
        served = [writer.attempt("orders", numbered(20, 21), partition) for partition in (0, 1)]
        assert sorted(served) == [False, True], f"after the unplug, the partitions took writes: {served}"
        until("/readyz names the drive", lambda: str(points[1]) in broker.readiness()[1])
        assert len(broker.keys("orders", served.index(True))) == 21, "the other drive serves no reads"
    Path("/sys/bus/pci/rescan").write_text("1")
    until("the drive is back", Path(devices[1]).exists)
    with mounted(devices[0], points[0]), mounted(devices[1], points[1]), broker:
        for partition, was_served in enumerate(served):
            assert broker.keys("orders", partition) == [str(key) for key in range(20 + was_served)], "records are lost"


with tempfile.TemporaryDirectory() as folder:
    {"syncs": syncs, "flakey": flakey, "unplug": unplug}[sys.argv[1]](Path(folder), *sys.argv[2:])
