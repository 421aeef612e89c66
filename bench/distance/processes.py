"""The child processes of a measurement, with their ports and logs."""

import random
import socket
import subprocess
import time
from pathlib import Path

HOST = "127.0.0.1"
START_SECONDS = 180
Process = subprocess.Popen[str]


class MeasurementError(Exception):
    """The measurement cannot go on."""


class Processes:
    """Children log to `directory`, and are killed by `close` or when this process dies."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._children: dict[str, Process] = {}
        self._commands: dict[str, tuple[object, ...]] = {}
        # Below the ports of outgoing connections, which could take one before its server does.
        self._ports = iter(random.sample(range(20_000, 32_000), 1_000))

    def free_port(self) -> int:
        for port in self._ports:
            try:
                socket.create_server((HOST, port)).close()
            except OSError:
                continue
            return port
        raise MeasurementError("no free port between 20000 and 32000")

    def spawn(self, name: str, *command: object, stdin: int = subprocess.DEVNULL, stdout: int | None = None) -> Process:
        words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
        self._commands[name] = command
        with self._log(name).open("a") as log:
            self._children[name] = subprocess.Popen(words, stdin=stdin, stdout=stdout or log, stderr=log, text=True)
        return self._children[name]

    def restart(self, name: str) -> None:
        """Stops a server with SIGTERM, and starts it again as soon as it has ended."""
        if self._children[name].poll() is not None:
            raise self.failure(name)
        self._children[name].terminate()
        try:
            self._children[name].wait(START_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise self.failure(name) from error
        self.spawn(name, *self._commands[name])

    def wait_for_exit(self, name: str) -> None:
        if self._children[name].wait() != 0:
            raise self.failure(name)

    def wait_for_port(self, name: str, port: int) -> None:
        deadline = time.monotonic() + START_SECONDS
        while self._children[name].poll() is None and time.monotonic() < deadline:
            with socket.socket() as probe:
                if probe.connect_ex((HOST, port)) == 0:
                    return
            time.sleep(0.1)
        raise self.failure(name)

    def failure(self, name: str) -> MeasurementError:
        """Has the end of this child's log, and of any other that has failed, which may be the cause."""
        failed = [other for other, child in self._children.items() if other == name or child.poll()]
        return MeasurementError("\n".join(f"{it} failed:\n{self._log(it).read_text()[-3_000:]}" for it in failed))

    def close(self) -> None:
        for child in reversed(self._children.values()):
            child.kill()
            child.wait()

    def pid(self, name: str) -> int:
        return self._children[name].pid

    def _log(self, name: str) -> Path:
        return self.directory / f"{name}.log"
