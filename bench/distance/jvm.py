"""Command lines for Java, and the JIT compilers of running JVMs."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

SOURCES = Path(__file__).resolve().parent.parent / "kafka"


def java(options: str, *class_path: Path) -> list[str]:
    # A compiler thread that ended would take its CPU time with it.
    fixed = ["-XX:-UsePerfData", "-XX:-UseDynamicNumberOfCompilerThreads"]
    return ["java", *fixed, *options.split(), "-cp", ":".join(map(str, class_path))]


def compiler_threads(pid: int) -> list[Path]:
    threads = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in (thread / "comm").read_text():
                threads.append(thread)
    return threads


def compile_seconds(pid: int) -> float:
    stats = [(thread / "stat").read_text().rpartition(")")[2].split() for thread in compiler_threads(pid)]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


@contextmanager
def compilers_first(pids: list[int]) -> Iterator[None]:
    """Shortens a warm-up on few cores, where cold code would starve its own compiler. It takes root."""

    def renice(value: int) -> None:
        with suppress(PermissionError, FileNotFoundError):
            for thread in (thread for pid in pids for thread in compiler_threads(pid)):
                os.setpriority(os.PRIO_PROCESS, int(thread.name), value)

    usual = os.getpriority(os.PRIO_PROCESS, 0)
    renice(usual - 10)
    try:
        yield
    finally:
        renice(usual)
