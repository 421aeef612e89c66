"""The `ringfence` fixture: disposable brokers for one test. Copy this file into your project."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

import pytest


@dataclass(frozen=True)
class Cluster:
    bootstrap_servers: str
    admin: str

    def inject(self, scenario: str, **options: str | float) -> None:
        """Starts a scenario, with options such as `topic="orders"`.

        `after=2` hits the third request, and `probability=0.3, seed=7` the same random ones in each run.
        `client_id` and `group` narrow it to one client, and `duration_ms` ends it.
        """
        self._request("POST", json.dumps({"scenario": scenario, **options}))

    def fired(self, scenario: str) -> int:
        """How often the scenario has fired since the last `clear`."""
        scenarios = self._request("GET")["scenarios"]
        return sum(entry["fired"] for entry in scenarios if entry["scenario"] == scenario)

    def wait(self, scenario: str, fired: int = 1) -> None:
        """Returns once the scenario has fired that often, and fails after 30 s."""
        self._request("GET", query=f"?wait={scenario}&fired={fired}")

    def clear(self) -> None:
        """Ends all scenarios, and waits for crashed brokers to restart."""
        self._request("DELETE")
        self._request("GET")

    def _request(self, method: str, body: str | None = None, query: str = "") -> Any:
        with closing(HTTPConnection(self.admin, timeout=60)) as connection:
            connection.request(method, f"/api/v1/faults{query}", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                raise RuntimeError(f"{method} faults: {response.status} {response.read().decode()}")
            return json.load(response)


StartCluster = Callable[..., Cluster]


@pytest.fixture
def ringfence() -> Iterator[StartCluster]:
    """A function that runs `ringfence dev` with the given flags until the test ends."""
    with ExitStack() as cleanup:

        def start(*flags: str) -> Cluster:
            command = [os.environ.get("RINGFENCE", "ringfence"), "dev", "--json", "--stop-on-eof", *flags]
            # Its input closes even if this process is killed.
            process = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            # SIGTERM lets it remove its data directory.
            cleanup.callback(process.terminate)
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                raise RuntimeError("ringfence dev did not start; see its standard error")
            ready = json.loads(line)
            return Cluster(ready["kafka"], ready["admin"])

        yield start
