"""A DNS server for the pods' names. Like a cluster's DNS cache, it serves outdated answers for a while."""

import math
import socket
import struct
import time

from conditions import spawn
from network import GATEWAY

CACHE_SECONDS = 1

_HEADER_BYTES = 12
_TYPE_A = 1
_RESPONSE = 0x8180
_NO_SUCH_NAME = 3


class Dns:
    def __init__(self) -> None:
        self.records: dict[str, str] = {}
        # The answer for each name, and when it expires.
        self._cache: dict[str, tuple[str | None, float]] = {}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((GATEWAY, 53))
        spawn(self._serve)

    def freeze(self, name: str) -> None:
        """Keeps serving the name's current address until `thaw`."""
        self._cache[name] = (self.records[name], math.inf)

    def thaw(self, name: str) -> None:
        del self._cache[name]

    def _resolve(self, name: str) -> str | None:
        address, expiry = self._cache.get(name, (None, 0.0))
        if expiry < time.monotonic():
            address = self.records.get(name)
            self._cache[name] = (address, time.monotonic() + CACHE_SECONDS)
        return address

    def _serve(self) -> None:
        while True:
            query, client = self._socket.recvfrom(512)
            self._socket.sendto(self._answer(query), client)

    def _answer(self, query: bytes) -> bytes:
        labels, at = [], _HEADER_BYTES
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        (record_type,) = struct.unpack_from("!H", query, at + 1)
        address = self._resolve(".".join(labels))
        record = b""
        if address and record_type == _TYPE_A:
            # The record's name is a pointer to that of the question.
            record = struct.pack("!HHHIH", 0xC000 | _HEADER_BYTES, _TYPE_A, 1, 0, 4) + socket.inet_aton(address)
        flags = _RESPONSE if address else _RESPONSE | _NO_SUCH_NAME
        return query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0) + query[_HEADER_BYTES : at + 5] + record
