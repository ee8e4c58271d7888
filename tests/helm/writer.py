"""Writes unique keys through a Service, and checks that no write is rejected and no acknowledged write is lost."""

import itertools
import random
import socket
import threading
from collections.abc import Callable
from contextlib import closing

from conditions import TIMEOUT_SECONDS, spawn, wait_until

_PAUSE_SECONDS = 0.005

Connect = Callable[[tuple[str, int]], socket.socket]


def connect_plain(address: tuple[str, int]) -> socket.socket:
    return socket.create_connection(address, TIMEOUT_SECONDS)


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
        self, endpoints: Callable[[], list[tuple[str, int]]], password: str, connect: Connect = connect_plain
    ) -> None:
        self._endpoints, self._password, self._connect = endpoints, password, connect
        self._acknowledged: list[int] = []
        self._numbers = itertools.count()
        self._stopped = threading.Event()
        self._thread = spawn(self._run)

    def wait_for_writes(self) -> None:
        wanted = len(self._acknowledged) + 20
        wait_until("writes are acknowledged", lambda: len(self._acknowledged) >= wanted)

    def finish(self) -> int:
        """Stops writing, reads all acknowledged keys back, and returns their number."""
        self.wait_for_writes()
        self._stopped.set()
        wait_until("the writer stops", lambda: not self._thread.is_alive())
        with closing(Connection(self._connect(self._endpoints()[0]))) as connection:
            connection.expect_ok(f"AUTH {self._password}")
            connection.send(*(f"GET key{number}" for number in self._acknowledged))
            for number in self._acknowledged:
                header = connection.line()
                assert header == f"${len(str(number))}", f"the acknowledged key{number} reads as {header}"
                assert connection.line() == str(number), f"key{number} has another value"
        return len(self._acknowledged)

    def _run(self) -> None:
        while not self._stopped.wait(_PAUSE_SECONDS):
            if endpoints := self._endpoints():
                try:
                    self._write_to(random.choice(endpoints))
                except OSError as error:
                    # The outcome of the last write is unknown, so it is not checked.
                    print(f"the writer reconnects: {error}", flush=True)

    def _write_to(self, address: tuple[str, int]) -> None:
        """Changes the pod now and then, so that every pod gets writes."""
        with closing(Connection(self._connect(address))) as connection:
            connection.expect_ok(f"AUTH {self._password}")
            for number in itertools.islice(self._numbers, 20):
                connection.expect_ok(f"SET key{number} {number}")
                self._acknowledged.append(number)
                if self._stopped.wait(_PAUSE_SECONDS):
                    return
