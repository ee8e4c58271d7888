"""The pod network: one namespace per pod on a bridge, with an address that no earlier pod had."""

import itertools
import subprocess
from dataclasses import dataclass

# The bridge's address, at which the test runs its DNS server and its clients.
GATEWAY = "10.244.0.1"


@dataclass(frozen=True)
class Interface:
    namespace: str
    address: str


class Network:
    def __init__(self) -> None:
        self._hosts = itertools.count(2)
        _ip(
            "link set lo up",
            # A bridge without a hardware address of its own takes that of a port, and changes it when the port goes.
            "link add pods address 02:00:00:00:00:01 type bridge",
            f"address add {GATEWAY}/24 dev pods",
            "link set pods up",
        )

    def attach(self) -> Interface:
        host = next(self._hosts)
        name, address = f"pod{host}", f"10.244.0.{host}"
        _ip(
            f"netns add {name}",
            f"link add {name} type veth peer name eth0 netns {name}",
            f"link set {name} master pods up",
        )
        _ip("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up", namespace=name)
        return Interface(name, address)

    def detach(self, interface: Interface) -> None:
        """Afterwards, packets to the address get no answer."""
        _ip(f"link delete {interface.namespace}", f"netns delete {interface.namespace}")


def _ip(*commands: str, namespace: str | None = None) -> None:
    enter = ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)
