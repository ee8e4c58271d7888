"""One release under checked writes: the two upgrades that enable TLS, with a separate certificate for clients."""

import socket

from certificates import Authority
from machine import Machine, run
from pod import Pod
from release import Release
from writer import Writer


def open_ports(pod: Pod) -> list[int]:
    def is_open(port: int) -> bool:
        with socket.socket() as connection:
            return connection.connect_ex((pod.interface.address, port)) == 0

    return [port for port in [6379, 6380, 7000, 8079, 8443] if is_open(port)]


def scenario(machine: Machine) -> None:
    release = Release(machine, {"region": "fra", "init": {"shards": 2}})
    release.install_without_tls()
    release.wait()
    # Helm cannot look up the generated Secret without an API server.
    release.values["auth"] = {"existingSecret": "meridian-auth"}
    password = release.secrets["meridian-auth"]["password"].decode()
    writer = Writer(lambda: release.endpoints("meridian", 6379), password)
    writer.wait_for_writes()
    assert open_ports(release.pods[0]) == [6379, 8079]
    authority = Authority(machine)
    domain = "data.svc.cluster.local"
    release.secrets["tls"] = authority.create_secret(f"meridian.{domain}", f"*.meridian-peers.{domain}")
    release.secrets["public"] = authority.create_secret("kv.example.com")
    tls = {"existingSecret": "tls", "clientSecret": "public"}

    release.upgrade({"tls": tls | {"nodes": "prefer", "allowPlaintextClients": True}})
    assert open_ports(release.pods[0]) == [6379, 6380, 8079, 8443]
    machine.report(f"allowed TLS, and read {writer.finish()} acknowledged writes back")

    writer = Writer(lambda: release.endpoints("meridian", 6380), password, authority.connector("kv.example.com"))
    release.upgrade({"tls": tls, "endpoints": {"urls": ["rediss://kv.example.com:6380"]}})
    assert open_ports(release.pods[0]) == [6380, 8443]
    variables = release.pods[0].meridian("db", "env", "default")
    assert "@kv.example.com:6380" in variables, variables
    machine.report(f"required TLS, and read {writer.finish()} acknowledged writes back")


if __name__ == "__main__":
    run(scenario)
