"""One release under checked writes: install, rolling upgrade, a lost volume, and a restart of all pods."""

import shutil
import signal

from certificates import connector
from conditions import wait_until
from machine import Machine, run
from release import Release
from writer import Writer


def install(machine: Machine) -> tuple[Release, Writer]:
    release = Release(machine, {"region": "fra", "init": {"shards": 2}})
    release.install()
    release.wait()
    # Helm cannot look up the generated Secrets without an API server.
    release.values["auth"] = {"existingSecret": "meridian-auth"}
    release.values["tls"] = {"existingSecret": "meridian-tls"}
    password = release.secrets["meridian-auth"]["password"].decode()
    connect = connector(release.secrets["meridian-tls"]["ca.crt"], "meridian.data.svc.cluster.local")
    writer = Writer(lambda: release.endpoints("meridian", 6380), password, connect)
    writer.wait_for_writes()
    machine.report("installed")
    return release, writer


def check_installation(release: Release) -> None:
    pod = release.pods[0]
    pod.wait_for_redundancy()
    places = sorted((node["region"], node["zone"]) for node in pod.query("node", "list"))
    assert places == [("fra", "a"), ("fra", "b"), ("fra", "c")], places
    variables = pod.meridian("db", "env", "default")
    assert "@meridian.data.svc.cluster.local:6380" in variables, variables
    assert "https://meridian.data.svc.cluster.local:8443" in variables, variables


def check_catches_up(machine: Machine, release: Release, ordinal: int) -> None:
    """The pod's name still leads to its previous address. It must not be ready before its replicas have caught up."""
    pod = release.pods[ordinal]
    committed = {shard["id"]: shard["committed_index"] for shard in release.pods[0].query("status")["shards"]}
    wait_until("the pod can serve clients", lambda: pod.passes("readinessProbe"))
    assert not pod.passes("startupProbe"), "a pod has started although no leader reaches it"
    machine.dns.thaw(release.host_name(ordinal))
    wait_until(f"{pod.name} is ready", lambda: pod.is_ready)
    status = pod.query("status")
    (node,) = (node["id"] for node in status["nodes"] if node["address"].startswith(f"{pod.name}."))
    for shard in status["shards"]:
        (applied,) = (replica["applied_index"] for replica in shard["replicas"] if replica["node"] == node)
        assert applied >= committed[shard["id"]], f"{pod.name} is ready before it has caught up: {shard}"


def upgrade(machine: Machine, release: Release, writer: Writer) -> None:
    """The other nodes cannot reach the first new pod for a while, so its replicas stay behind."""
    machine.dns.freeze(release.host_name(2))
    replaced = []

    def check_replaced(ordinal: int) -> None:
        replaced.append(ordinal)
        writer.wait_for_writes()
        if ordinal == 2:
            check_catches_up(machine, release, ordinal)

    release.on_replaced = check_replaced
    release.upgrade({"image": {"repository": "localhost/meridian", "tag": "2"}})
    assert replaced == [2, 1, 0], replaced
    machine.report("upgraded")


def lose_volume(machine: Machine, release: Release) -> None:
    (lost,) = (node["id"] for node in release.pods[0].query("node", "list") if "meridian-0." in node["address"])
    release.delete_pods([0], signal.SIGKILL)
    release.expect_refusal({"podAnnotations": {"new": "template"}}, f"node {lost} does not run its replica")

    shutil.rmtree(release.volume(0))
    release.create_pod(0)
    # The setup Job must not create a second cluster on the empty volume.
    release.rerun_jobs()
    pod = release.pods[0]
    wait_until("the startup probe names the lost node", lambda: f"node remove {lost}" in pod.startup_failure)
    pod.meridian("node", "remove", "--yes", str(lost))
    release.wait()
    pod.wait_for_redundancy()
    machine.report("replaced a lost volume")


def restart_all(machine: Machine, release: Release) -> None:
    release.delete_pods([0, 1, 2], signal.SIGKILL)
    for ordinal in range(3):
        release.create_pod(ordinal)
    release.wait()
    machine.report("killed and restarted all pods")


def scenario(machine: Machine) -> None:
    release, writer = install(machine)
    check_installation(release)
    upgrade(machine, release, writer)
    lose_volume(machine, release)
    writer.wait_for_writes()
    restart_all(machine, release)
    machine.report(f"read {writer.finish()} acknowledged writes back")


if __name__ == "__main__":
    run(scenario)
