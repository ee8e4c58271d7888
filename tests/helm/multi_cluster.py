"""One cluster with TLS over several releases under checked writes: install, upgrade, and the move of a region."""

import secrets

from certificates import Authority
from helm import Object
from machine import Machine, run
from release import Release
from writer import Writer

# The last region has names from another DNS provider than Kubernetes.
DOMAINS = {region: f"meridian-peers.data.svc.{region}.local" for region in ["fra", "iad", "sin"]} | {
    "syd": "syd.example.com"
}


def install(machine: Machine, authority: Authority, region: str, auth: dict[str, bytes]) -> Release:
    peers: Object = {"join": [f"meridian-0.{DOMAINS[other]}:7400" for other in ["fra", "iad", "sin"]]}
    values = {
        "replicas": 1,
        "region": region,
        "clusterDomain": f"{region}.local",
        "init": {"enabled": region == "fra"},
        "auth": {"existingSecret": "auth"},
        "tls": {"existingSecret": "tls"},
        "peers": peers | ({"domain": DOMAINS[region]} if region == "syd" else {}),
    }
    release = Release(machine, values, labels_zones=False)
    tls = authority.create_secret(f"meridian.data.svc.{region}.local", f"*.{DOMAINS[region]}")
    release.secrets = {"auth": auth, "tls": tls}
    release.install()
    return release


def regions(release: Release) -> list[str]:
    return sorted(node["region"] for node in release.pods[0].query("node", "list"))


def scenario(machine: Machine) -> None:
    authority = Authority(machine)
    auth = {key: secrets.token_hex(16).encode() for key in ["password", "cluster-secret"]}
    fra, iad, sin = (install(machine, authority, region, auth) for region in ["fra", "iad", "sin"])
    for release in (fra, iad, sin):
        release.wait()
    assert regions(fra) == ["fra", "iad", "sin"]
    variables = fra.pods[0].meridian("db", "env", "default", "--region", "sin")
    assert "@meridian.data.svc.sin.local:6380" in variables, variables

    connect = authority.connector("meridian.data.svc.iad.local")
    writer = Writer(lambda: iad.endpoints("meridian", 6380), auth["password"].decode(), connect)
    writer.wait_for_writes()
    machine.report("installed three releases")

    fra.upgrade({"image": {"repository": "localhost/meridian", "tag": "2"}})
    writer.wait_for_writes()
    machine.report("upgraded one release")

    sin.expect_refusal({"replicas": 0}, "only 2 nodes would remain")
    install(machine, authority, "syd", auth).wait()
    sin.upgrade({"replicas": 0})
    assert regions(fra) == ["fra", "iad", "syd"]
    fra.pods[0].wait_for_redundancy()
    machine.report(f"replaced a region, and read {writer.finish()} acknowledged writes back")


if __name__ == "__main__":
    run(scenario)
