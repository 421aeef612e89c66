"""The least that a synced, replicated write can take: one round trip and one sync."""

import mmap
import os
import socket
import statistics
import time

from network import Network
from processes import HOST, Processes
from results import Limit

BLOCK = 4096
SAMPLES = 500


def measure_limit(processes: Processes, network: Network) -> Limit:
    """Plays both brokers: sends a byte across the distance, overwrites a block durably, and answers."""
    port, path = processes.free_port(), processes.directory / "limit"
    path.write_bytes(bytes(BLOCK * SAMPLES))
    os.sync()
    totals, syncs = [], []
    with (
        socket.create_server((HOST, port)) as listener,
        socket.create_connection((HOST, network.distant(port))) as leader,
        listener.accept()[0] as follower,
        open(os.open(path, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC), "wb", buffering=0) as journal,
        mmap.mmap(-1, BLOCK) as aligned,
    ):
        aligned.write(os.urandom(BLOCK))
        for _ in range(SAMPLES):
            sent = time.perf_counter()
            leader.sendall(b"?")
            follower.recv(1)
            received = time.perf_counter()
            journal.write(aligned)
            syncs.append((time.perf_counter() - received) * 1e3)
            follower.sendall(b"!")
            leader.recv(1)
            totals.append((time.perf_counter() - sent) * 1e3)
    return Limit(
        p50_ms=round(statistics.median(totals), 3),
        p99_ms=round(statistics.quantiles(totals, n=100)[98], 3),
        sync_p50_ms=round(statistics.median(syncs), 3),
    )
