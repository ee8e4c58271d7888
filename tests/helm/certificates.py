"""Creates certificates with the commands of the manual."""

import socket
import ssl
import subprocess

from machine import Machine
from writer import Connect, connect_plain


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
        """Connects with TLS, and accepts only a certificate for `name`."""
        context = ssl.create_default_context(cafile=self._folder / "ca.crt")

        def connect(address: tuple[str, int]) -> socket.socket:
            return context.wrap_socket(connect_plain(address), server_hostname=name)

        return connect

    def _cert(self, *arguments: str) -> None:
        subprocess.run([self._binary, "cert", *arguments, "--dir", self._folder], check=True, stdout=subprocess.DEVNULL)
