"""Brokers with default settings in a memory cgroup: their caches give way to each other and to a neighbour."""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from brokers import Broker, run, until

MIB = 1 << 20
LIMIT = 3072 * MIB


@contextmanager
def cgroup() -> Iterator[Path]:
    """With v1 it lies below our own. With v2, a group with processes cannot have a child with limits."""
    own = re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())
    parent = Path("/sys/fs/cgroup", *(["memory", own[1]] if own else []))
    group = parent / f"ringfence-pressure-{os.getpid()}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if own else "memory.max")).write_text(str(LIMIT))
        yield group
    finally:
        group.rmdir()


def within(group: Path, command: list[str]) -> list[str]:
    return ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group), *command]


def count(path: Path, name: str) -> int:
    return sum(map(int, re.findall(rf"^{name}:? +(\d+)", path.read_text(), re.MULTILINE)))


def mib(brokers: list[Broker], name: str) -> int:
    return sum(count(Path(f"/proc/{it.process.pid}/smaps_rollup"), name) for it in brokers) >> 10


def load(broker: Broker, options: str) -> None:
    output = run("ringfence-bench", "load", "--kafka", broker.addresses["kafka"], "--warm-up=0", *options.split())
    assert "errors" not in output or " 0 errors" in output, output


def trial(brokers: int, seconds: int) -> None:
    with ExitStack() as stack:
        work, group = Path(stack.enter_context(tempfile.TemporaryDirectory())), stack.enter_context(cgroup())
        running = [Broker(work / str(n), work / f"{n}.log") for n in range(brokers)]
        for broker in running:
            broker.command = within(group, broker.command)
            stack.enter_context(broker)
        writes = f"--topic=t --batch-bytes=128KiB --rate={1200 // brokers} --seconds={seconds}"
        reads = "--producers=0 --backlog-topic=t --backlog-readers=4 --backlog-once --seconds=300"
        with ThreadPoolExecutor(brokers) as pool:
            list(pool.map(lambda it: load(it, writes), running))
            # For the buffers of the readers, and the programs themselves.
            spare_mib = 100 + 70 * brokers

            def fill() -> bool:
                list(pool.map(lambda it: load(it, reads), running))
                return mib(running, "LazyFree") > spare_mib + 150

            until("the caches are full enough to be in the way", fill)
            resident, cached = mib(running, "Anonymous"), mib(running, "LazyFree")
            neighbour_mib = LIMIT // MIB - (resident - cached) - spare_mib
            readers = [pool.submit(load, it, reads) for it in running]
            neighbour = ["dd", "if=/dev/zero", "of=/dev/null", f"bs={neighbour_mib}M", "count=1"]
            subprocess.run(within(group, neighbour), check=True, capture_output=True)
            for reader in readers:
                reader.result()
        events = next(it for it in (group / "memory.events", group / "memory.oom_control") if it.exists())
        assert count(events, "oom_kill") == 0, "a process was killed"
        assert all(it.metric("cache_reads_total") > 0 and it.metric("damage_found_total") == 0 for it in running)
        print(f"ok {brokers} with {resident} MiB, of which {cached} were cache, made room for {neighbour_mib} MiB")


if __name__ == "__main__":
    trial(brokers=1, seconds=10)
    trial(brokers=6, seconds=20)
