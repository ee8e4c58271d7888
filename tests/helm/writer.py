"""Writes unique keys through a Service.

No write may be rejected, only a terminating pod may break a connection, and no acknowledged write may be lost.
"""

import itertools
import random
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from conditions import TIMEOUT_SECONDS, spawn, wait_until
from pod import Pod

_PAUSE_SECONDS = 0.04
_WRITES_PER_CONNECTION = 10
_CONNECT_SECONDS = 10

Connect = Callable[[tuple[str, int]], socket.socket]


def connect_plain(address: tuple[str, int]) -> socket.socket:
    """The address of a deleted pod does not answer, so connecting gets less time than a command."""
    connected = socket.create_connection(address, _CONNECT_SECONDS)
    connected.settimeout(TIMEOUT_SECONDS)
    return connected


class Connection:
    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._replies = connected.makefile("rb")

    def send(self, *commands: str) -> None:
        self._socket.sendall("".join(f"{command}\r\n" for command in commands).encode())

    def line(self) -> str:
        line = self._replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server has closed the connection")
        return line.decode().strip()

    def expect_ok(self, command: str) -> None:
        self.send(command)
        reply = self.line()
        assert reply == "+OK", f"{command.split()[0]}: {reply}"

    def close(self) -> None:
        self._replies.close()
        self._socket.close()


class Writer:
    def __init__(
        self, endpoints: Callable[[], list[tuple[Pod, int]]], password: str, connect: Connect = connect_plain
    ) -> None:
        self._endpoints, self._password, self._connect = endpoints, password, connect
        self._acknowledged: list[int] = []
        # Another writer of the same cluster has other keys.
        self._numbers = itertools.count(time.monotonic_ns())
        self._stopped = threading.Event()
        self._thread = spawn(self._run)

    def wait_for_writes(self) -> None:
        wanted = len(self._acknowledged) + _WRITES_PER_CONNECTION
        wait_until("writes are acknowledged", lambda: len(self._acknowledged) >= wanted)

    def finish(self) -> int:
        """Stops writing, reads all acknowledged keys back, and returns their number."""
        self.wait_for_writes()
        self._stopped.set()
        wait_until("the writer stops", lambda: not self._thread.is_alive())
        wait_until("a pod is ready", self._endpoints)
        with self._open(*self._endpoints()[0]) as connection:
            connection.send(*(f"GET key{number}" for number in self._acknowledged))
            for number in self._acknowledged:
                header = connection.line()
                assert header == f"${len(str(number))}", f"the acknowledged key{number} reads as {header}"
                assert connection.line() == str(number), f"key{number} has another value"
        return len(self._acknowledged)

    def _run(self) -> None:
        while not self._stopped.wait(_PAUSE_SECONDS):
            if endpoints := self._endpoints():
                pod, port = random.choice(endpoints)
                try:
                    self._write_to(pod, port)
                except OSError:
                    # The outcome of the last write is unknown, so it is not checked.
                    if not pod.is_terminating:
                        raise

    @contextmanager
    def _open(self, pod: Pod, port: int) -> Iterator[Connection]:
        with closing(Connection(self._connect((pod.interface.address, port)))) as connection:
            connection.expect_ok(f"AUTH {self._password}")
            yield connection

    def _write_to(self, pod: Pod, port: int) -> None:
        """Returns after a few writes, so that every pod gets some."""
        with self._open(pod, port) as connection:
            for number in itertools.islice(self._numbers, _WRITES_PER_CONNECTION):
                connection.expect_ok(f"SET key{number} {number}")
                self._acknowledged.append(number)
                if self._stopped.wait(_PAUSE_SECONDS):
                    return
