"""One release under checked writes: scaling up, down, and up again onto the volumes of removed nodes."""

from conditions import wait_until
from helm import Object
from lifecycle import install
from machine import Machine, run
from release import Release


def nodes(release: Release) -> dict[str, Object]:
    """The cluster's nodes by the names of their pods."""
    listed = release.pods[0].query("node", "list")
    by_pod = {node["address"].split(".")[0]: node for node in listed}
    assert len(by_pod) == len(listed), f"a pod has several nodes: {listed}"
    return by_pod


def scale_up(release: Release, replicas: int) -> None:
    release.upgrade({"replicas": replicas})
    assert len(nodes(release)) == replicas
    wait_until("all nodes have replicas", lambda: all(node["replicas"] for node in nodes(release).values()))


def check_drained(release: Release, ordinal: int) -> None:
    node = nodes(release)[f"meridian-{ordinal}"]
    assert node["replicas"] == 0, f"a pod is deleted before it is drained: {node}"


def scenario(machine: Machine) -> None:
    release, writer = install(machine)
    first_pods = dict(release.pods)
    scale_up(release, 5)
    removed = nodes(release)["meridian-3"]["id"]
    writer.wait_for_writes()
    machine.report("scaled up to 5")

    release.on_deleting = lambda ordinal: check_drained(release, ordinal)
    release.upgrade({"replicas": 3})
    assert sorted(nodes(release)) == ["meridian-0", "meridian-1", "meridian-2"]
    release.pods[0].wait_for_redundancy()
    writer.wait_for_writes()
    machine.report("scaled down to 3")

    scale_up(release, 4)
    assert nodes(release)["meridian-3"]["id"] > removed
    assert (release.volume(3) / f"data.removed-node-{removed}/audit.log").exists()
    machine.report("scaled up to 4")

    release.upgrade({"replicas": 3}, verb="rollback")
    assert len(nodes(release)) == 3
    assert release.pods == first_pods, "scaling has restarted a pod"
    machine.report(f"rolled back to 3, and read {writer.finish()} acknowledged writes back")


if __name__ == "__main__":
    run(scenario)
