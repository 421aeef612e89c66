"""The relay, and the rules for what is published."""

import json
import random
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from chart import chart
from network import Relay
from processes import HOST, MeasurementError, Processes
from restarts import Period, Restarts, Round
from results import Limit, Results, Run

GOOD = Run("kafka", 1000, 5, 12, 4, reached=999, under_replicated=0, jit_cores=0, idle_cores=1, stolen_cores=0)


def results_of(*runs: Run) -> Results:
    return Results.from_json(Results(2, {}, [Limit(2.5, 3, 0.4)], list(runs)).to_json())


def dots(results: Results) -> int:
    return len(ElementTree.fromstring(chart(results)).findall("{*}circle"))


def test_a_cell_is_the_median_of_its_rounds() -> None:
    results = results_of(replace(GOOD, p50_ms=9, p99_ms=90), GOOD, replace(GOOD, p50_ms=4))
    assert results.table().splitlines()[-1] == "| 1,000 | 5.0, 12 | 2.5, 3.0 |"
    assert dots(results) == 2


@pytest.mark.parametrize(
    ("run", "flaw"),
    [
        (replace(GOOD, jit_cores=0.1), "still compiling"),
        (replace(GOOD, reached=900), "not sustained"),
        (replace(GOOD, under_replicated=1), "a replica was out of sync"),
    ],
)
def test_a_flawed_point_is_marked_and_not_drawn(run: Run, flaw: str) -> None:
    assert f"5.0, 12 ({flaw})" in results_of(run).table()
    assert dots(results_of(run)) == 0


def test_the_longest_write_commit_and_pause_are_each_the_median_of_their_rounds() -> None:
    quiet = Period(500, 3, 8, 9, commits=45, longest_commit_ms=7, longest_pause_ms=11)
    rounds = [
        Round("kafka", quiet, Period(900, 4, 60, write, 80, commit, pause), 9)
        for write, commit, pause in ((1200, 450, 1300), (90, 2100, 700), (300, 20, 310))
    ]
    results = Restarts(2, {}, rounds)
    head, _, row = results.table().splitlines()
    assert row == "| Kafka, no sync | 300 | 90 to 1,200 | 60 | 8 | 450 | 20 to 2,100 | 700 | 310 to 1,300 |"
    assert head.count("|") == row.count("|")
    stored = json.loads(results.to_json())["rounds"][1]["restarting"]
    assert (stored["longest_commit_ms"], stored["longest_pause_ms"]) == (2100, 700)


def test_a_restart_replaces_a_server_but_hides_no_crash(tmp_path: Path) -> None:
    with closing(Processes(tmp_path)) as processes:
        first = processes.spawn("server", "sleep", 600)
        processes.restart("server")
        assert first.returncode == -signal.SIGTERM
        assert processes.pid("server") != first.pid
        processes.spawn("crashed", "false").wait()
        with pytest.raises(MeasurementError, match="crashed failed"):
            processes.restart("crashed")


def test_the_relay_delays_both_directions_and_delivers_everything(tmp_path: Path) -> None:
    data = random.Random(1).randbytes(1 << 20)

    def send(sender: socket.socket) -> None:
        sender.sendall(data)
        sender.shutdown(socket.SHUT_WR)

    with (
        ThreadPoolExecutor() as pool,
        closing(Processes(tmp_path)) as processes,
        socket.create_server((HOST, 0)) as listener,
    ):
        listener.settimeout(60)
        port = Relay(processes, 100).distant(listener.getsockname()[1])
        with socket.create_connection((HOST, port)) as near, listener.accept()[0] as far:
            for sender, receiver in (near, far), (far, near):
                receiver.settimeout(60)
                start = time.monotonic()
                pool.submit(send, sender)
                assert receiver.makefile("rb").read() == data
                # A busy host can only lengthen this.
                assert time.monotonic() - start >= 0.05
