"""One cluster with TLS over several releases under checked writes: install, upgrade, and the move of a region."""

import secrets
import socket
import ssl
import subprocess
from pathlib import Path

from helm import Object
from machine import Machine, run
from release import Release
from writer import Writer, connect_plain

# The last region has names from another DNS provider than Kubernetes.
DOMAINS = {region: f"meridian-peers.data.svc.{region}.local" for region in ["fra", "iad", "sin"]} | {
    "syd": "syd.example.com"
}


def create_tls_secret(machine: Machine, region: str) -> dict[str, bytes]:
    folder, service = certificates(machine), f"meridian.data.svc.{region}.local"
    command = ["cert", "node", service, f"*.{DOMAINS[region]}", "--dir", str(folder)]
    subprocess.run([machine.binary, *command], check=True, stdout=subprocess.DEVNULL)
    files = {"ca.crt": "ca.crt", "tls.crt": "node.crt", "tls.key": "node.key"}
    return {key: (folder / service / name).read_bytes() for key, name in files.items()}


def certificates(machine: Machine) -> Path:
    return machine.folder / "certs"


def install(machine: Machine, region: str, auth: dict[str, bytes]) -> Release:
    peers: Object = {"join": [f"meridian-0.{DOMAINS[other]}:7400" for other in ["fra", "iad", "sin"]]}
    values = {
        "replicas": 1,
        "region": region,
        "clusterDomain": f"{region}.local",
        "init": {"enabled": region == "fra"},
        "auth": {"existingSecret": "auth"},
        "tls": {"existingSecret": "tls"},
        "peers": peers | ({"domain": DOMAINS[region]} if region == "syd" else {}),
        "shutdown": {"delaySeconds": 1},
    }
    release = Release(machine, values, labels_zones=False)
    release.secrets = {"auth": auth, "tls": create_tls_secret(machine, region)}
    release.install()
    return release


def regions(release: Release) -> list[str]:
    return sorted(node["region"] for node in release.pods[0].query("node", "list"))


def scenario(machine: Machine) -> None:
    subprocess.run(
        [machine.binary, "cert", "ca", "--dir", certificates(machine)], check=True, stdout=subprocess.DEVNULL
    )
    auth = {key: secrets.token_hex(16).encode() for key in ["password", "cluster-secret"]}
    fra, iad, sin = (install(machine, region, auth) for region in ["fra", "iad", "sin"])
    for release in (fra, iad, sin):
        release.wait()
    assert regions(fra) == ["fra", "iad", "sin"]
    variables = fra.pods[0].meridian("db", "env", "default", "--region", "sin")
    assert "@meridian.data.svc.sin.local:6380" in variables, variables
    for port in [6379, 8079]:
        with socket.socket() as plaintext:
            assert plaintext.connect_ex((fra.pods[0].interface.address, port)) != 0, f"the port {port} is open"

    context = ssl.create_default_context(cafile=certificates(machine) / "ca.crt")
    writer = Writer(
        lambda: iad.endpoints("meridian", 6380),
        auth["password"].decode(),
        lambda address: context.wrap_socket(connect_plain(address), server_hostname="meridian.data.svc.iad.local"),
    )
    writer.wait_for_writes()
    machine.report("installed three releases")

    fra.upgrade({"image": {"repository": "localhost/meridian", "tag": "2"}})
    writer.wait_for_writes()
    machine.report("upgraded one release")

    install(machine, "syd", auth).wait()
    sin.upgrade({"replicas": 0})
    assert regions(fra) == ["fra", "iad", "syd"]
    fra.pods[0].wait_for_redundancy()
    machine.report(f"replaced a region, and read {writer.finish()} acknowledged writes back")


if __name__ == "__main__":
    run(scenario)
