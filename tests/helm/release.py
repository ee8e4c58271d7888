"""Stands in for Helm and for the controllers of one Kubernetes cluster that has one release of the chart."""

import base64
import os
import signal
import tempfile
from collections.abc import Callable
from pathlib import Path

import helm
from conditions import spawn, wait_until
from dns import CACHE_SECONDS
from helm import NAMESPACE, Object, of_kind, selects
from machine import Machine
from pod import Pod

_ZONES = "abc"
# These keep a busy machine from causing elections and timeouts.
_SETTINGS = {"round_trip": "500ms", "command_timeout": "60s"}


class HookError(Exception):
    """The Job of a hook has failed."""


class Release:
    def __init__(self, machine: Machine, values: Object, labels_zones: bool = True) -> None:
        """`labels_zones` says whether this Kubernetes copies the zones of machines to their pods."""
        self.values: Object = {"shutdown": {"delaySeconds": 1}, "settings": _SETTINGS} | values
        self.values["peers"] = {"dnsCacheSeconds": CACHE_SECONDS} | values.get("peers", {})
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.pods: dict[int, Pod] = {}
        # Called with the ordinal of each pod that a rolling update has just replaced.
        self.on_replaced: Callable[[int], None] = lambda _: None
        # Called with the ordinal of each pod that a scale-down is about to delete.
        self.on_deleting: Callable[[int], None] = lambda _: None
        self._machine = machine
        self._labels_zones = labels_zones
        self._domain: str = values.get("clusterDomain", "cluster.local")
        self._resources: list[Object] = []
        self._jobs: dict[str, Pod] = {}

    def install(self) -> None:
        self._apply(helm.render(self.values))

    def install_without_tls(self) -> None:
        """Installs the pods of a chart before 0.8, which had TLS only on request."""
        resources = helm.render(self.values | {"tls": {"allowPlaintextClients": True}})
        prefixes = ("MERIDIAN_NODE_", "MERIDIAN_CLIENT_TLS_", "MERIDIAN_HTTPS_")
        for owner in of_kind(resources, "StatefulSet") + of_kind(resources, "Job"):
            pod = owner["spec"]["template"]["spec"]
            for container in pod.get("initContainers", []) + pod["containers"]:
                container["env"] = [one for one in container["env"] if not one["name"].startswith(prefixes)]
        self._apply(resources)

    def upgrade(self, changes: Object, verb: str = "upgrade") -> None:
        """Does what `helm upgrade --wait` does, or with that verb, `helm rollback --wait`."""
        resources = helm.render(self.values | changes)
        self._run_hooks(resources, f"pre-{verb}")
        self.values |= changes
        self._apply(resources)
        surplus = [ordinal for ordinal in self.pods if ordinal not in self._ordinals]
        for ordinal in surplus:
            self.on_deleting(ordinal)
        # Helm does not wait for these pods to end.
        deletion = spawn(lambda: self.delete_pods(surplus))
        self._roll()
        self.wait()
        self._run_hooks(resources, f"post-{verb}")
        wait_until("the surplus pods have ended", lambda: not deletion.is_alive())

    def expect_refusal(self, changes: Object, reason: str) -> None:
        try:
            self.upgrade(changes)
        except HookError as error:
            assert reason in str(error), error
        else:
            raise AssertionError(f"no hook has refused {changes}")

    def wait(self) -> None:
        """Waits until all pods are ready and all Jobs have succeeded."""
        wait_until("all pods are ready", lambda: all(self.pods[ordinal].is_ready for ordinal in self._ordinals))
        wait_until("all Jobs have ended", lambda: all(pod.has_ended for pod in self._jobs.values()))
        for name, pod in self._jobs.items():
            assert pod.has_succeeded, f"the Job {name} has failed"

    def rerun_jobs(self) -> None:
        self._jobs.clear()
        self._apply(self._resources)

    def create_pod(self, ordinal: int) -> None:
        template = self._stateful_set["spec"]["template"]
        labels = template["metadata"]["labels"]
        if self._labels_zones:
            labels = labels | {"topology.kubernetes.io/zone": _ZONES[ordinal % len(_ZONES)]}
        name = f"{self._stateful_set['metadata']['name']}-{ordinal}"
        volumes = self._volumes(template["spec"])
        (claim,) = self._stateful_set["spec"]["volumeClaimTemplates"]
        volume = volumes[claim["metadata"]["name"]] = self.volume(ordinal)
        if not volume.exists():
            (volume / "lost+found").mkdir(0o700, parents=True)
            os.chown(volume, 0, template["spec"]["securityContext"]["fsGroup"])
            volume.chmod(0o2775)
        manifest = {"metadata": {"name": name, "labels": labels}, "spec": template["spec"]}
        pod = self.pods[ordinal] = Pod(self._machine, manifest, self.host_name(ordinal), volumes)

        headless = self._service(self._stateful_set["spec"]["serviceName"])
        assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
        assert selects(headless["selector"], labels)
        self._machine.dns.records[self.host_name(ordinal)] = pod.interface.address
        if domain := self.values["peers"].get("domain"):
            self._machine.dns.records[f"{name}.{domain}"] = pod.interface.address

    def delete_pods(self, ordinals: list[int], how: signal.Signals = signal.SIGTERM) -> None:
        for ordinal in ordinals:
            self.pods[ordinal].terminate(how)
        for ordinal in ordinals:
            pod = self.pods.pop(ordinal)
            pod.release()
            records = self._machine.dns.records
            for name in [name for name, address in list(records.items()) if address == pod.interface.address]:
                del records[name]

    def host_name(self, ordinal: int) -> str:
        name, service = self._stateful_set["metadata"]["name"], self._stateful_set["spec"]["serviceName"]
        return f"{name}-{ordinal}.{service}.{NAMESPACE}.svc.{self._domain}"

    def volume(self, ordinal: int) -> Path:
        return self._machine.folder / "volumes" / self.host_name(ordinal)

    def endpoints(self, service: str, port: int) -> list[tuple[Pod, int]]:
        """The pods and ports to which a port of a Service leads."""
        spec = self._service(service)
        (target,) = (one["targetPort"] for one in spec["ports"] if one["port"] == port)
        pods = [pod for pod in list(self.pods.values()) if pod.is_ready and not pod.is_terminating]
        pods = [pod for pod in pods if selects(spec["selector"], pod.manifest["metadata"]["labels"])]
        return [(pod, pod.container.port(target)) for pod in pods]

    @property
    def _stateful_set(self) -> Object:
        (stateful_set,) = of_kind(self._resources, "StatefulSet")
        return stateful_set

    @property
    def _ordinals(self) -> range:
        return range(self._stateful_set["spec"]["replicas"])

    def _service(self, name: str) -> Object:
        (service,) = (one for one in of_kind(self._resources, "Service") if one["metadata"]["name"] == name)
        spec: Object = service["spec"]
        return spec

    def _apply(self, resources: list[Object]) -> None:
        self._resources = resources
        for secret in of_kind(resources, "Secret"):
            data = {key: base64.b64decode(value) for key, value in secret["data"].items()}
            self.secrets[secret["metadata"]["name"]] = data
        assert self._stateful_set["spec"]["podManagementPolicy"] == "Parallel"
        for ordinal in self._ordinals:
            if ordinal not in self.pods:
                self.create_pod(ordinal)
        for job in of_kind(resources, "Job"):
            name = job["metadata"]["name"]
            if name in self._jobs:
                assert self._jobs[name].manifest["spec"] == job["spec"]["template"]["spec"], "a Job is immutable"
            elif not _hook(job):
                self._jobs[name] = self._start_job(job)

    def _roll(self) -> None:
        for ordinal in reversed(self._ordinals):
            pod = self.pods[ordinal]
            if pod.manifest["spec"] != self._stateful_set["spec"]["template"]["spec"]:
                self.delete_pods([ordinal])
                self.create_pod(ordinal)
                self.on_replaced(ordinal)
            self._wait_for_pod(self.pods[ordinal])

    def _wait_for_pod(self, pod: Pod) -> None:
        wait_until(f"{pod.name} is ready", lambda: pod.is_ready)

    def _run_hooks(self, resources: list[Object], event: str) -> None:
        hooks = [job for job in of_kind(resources, "Job") if event in _hook(job).split(",")]
        for job in sorted(hooks, key=lambda job: int(job["metadata"]["annotations"]["helm.sh/hook-weight"])):
            pod = self._start_job(job)
            pod.release()
            if not pod.has_succeeded:
                raise HookError(pod.log.read_text())

    def _start_job(self, job: Object) -> Pod:
        template, name = job["spec"]["template"], job["metadata"]["name"]
        manifest = {"metadata": template["metadata"] | {"name": name}, "spec": template["spec"]}
        volumes = self._volumes(template["spec"])
        return Pod(self._machine, manifest, f"{name}.{self._domain}", volumes, job["spec"]["backoffLimit"])

    def _volumes(self, pod: Object) -> dict[str, Path]:
        volumes = {}
        for volume in pod["volumes"]:
            if "secret" not in volume:
                claim = volume.get("persistentVolumeClaim", {}).get("claimName")
                folder = self._machine.folder / claim if claim else Path(tempfile.mkdtemp(dir=self._machine.folder))
                folder.mkdir(exist_ok=True)
                folder.chmod(0o777)
                volumes[volume["name"]] = folder
                continue
            name = volume["secret"]["secretName"]
            folder = volumes[volume["name"]] = self._machine.folder / "secrets" / self._domain / name
            if folder.exists():
                continue
            folder.mkdir(parents=True)
            for key, value in self.secrets[name].items():
                (folder / key).write_bytes(value)
                os.chown(folder / key, 0, pod["securityContext"]["fsGroup"])
                (folder / key).chmod(volume["secret"]["defaultMode"])
        return volumes


def _hook(job: Object) -> str:
    return str(job["metadata"].get("annotations", {}).get("helm.sh/hook", ""))
