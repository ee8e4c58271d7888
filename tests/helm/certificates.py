"""Creates certificates with the commands of the manual."""

import socket
import ssl
import subprocess

from machine import Machine
from writer import Connect, connect_plain


def connector(authority: bytes, name: str) -> Connect:
    """Connects with TLS, and accepts only a certificate of this CA for `name`."""
    context = ssl.create_default_context(cadata=authority.decode())

    def connect(address: tuple[str, int]) -> socket.socket:
        return context.wrap_socket(connect_plain(address), server_hostname=name)

    return connect


class Authority:
    def __init__(self, machine: Machine) -> None:
        self._binary = machine.binary
        self._folder = machine.folder / "certs"
        self._cert("ca")

    def create_secret(self, *names: str) -> dict[str, bytes]:
        """The content of a Secret with a certificate for `names`."""
        self._cert("node", *names)
        files = {"ca.crt": "ca.crt", "tls.crt": "node.crt", "tls.key": "node.key"}
        return {key: (self._folder / names[0] / file).read_bytes() for key, file in files.items()}

    def connector(self, name: str) -> Connect:
        return connector((self._folder / "ca.crt").read_bytes(), name)

    def _cert(self, *arguments: str) -> None:
        subprocess.run([self._binary, "cert", *arguments, "--dir", self._folder], check=True, stdout=subprocess.DEVNULL)
