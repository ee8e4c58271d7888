"""Stands in for the kubelet: runs a pod's containers and probes. It probes more often than the pod asks for."""

import http.client
import json
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from conditions import TIMEOUT_SECONDS, pause_after, spawn, wait_until
from container import Container
from helm import Object
from machine import Machine

_PROBE_SECONDS = 1
_JOB_BACKOFF_SECONDS = 2


class Pod:
    def __init__(
        self, machine: Machine, manifest: Object, host_name: str, volumes: dict[str, Path], retries: int = 0
    ) -> None:
        """`retries` is the `backoffLimit` of the pod's Job."""
        self.manifest = manifest
        self.name: str = manifest["metadata"]["name"]
        self.interface = machine.network.attach()
        self.log = machine.logs / host_name
        self.is_ready = False
        self.is_terminating = False
        # The output of the latest startup probe, if it has failed.
        self.startup_failure = ""
        # Whether the pod of a Job has exited with 0.
        self.has_succeeded = False
        self._machine = machine
        self._retries = retries
        self._signal = signal.SIGTERM
        self._deleted = threading.Event()

        def container(spec: Object) -> Container:
            root = machine.folder / self.interface.namespace / spec["name"]
            mounts = [(volumes[m["name"]], m["mountPath"], m.get("readOnly", False)) for m in spec["volumeMounts"]]
            machine.image.mount(root, f"127.0.0.1 localhost\n{self.interface.address} {host_name}\n", mounts)
            return Container(spec, manifest, root, self.interface, machine.image.environment)

        self._init_containers = [container(spec) for spec in manifest["spec"].get("initContainers", [])]
        (self.container,) = (container(spec) for spec in manifest["spec"]["containers"])
        self._note(f"a new pod has the address {self.interface.address}")
        self._kubelet = spawn(self._run)

    @property
    def has_ended(self) -> bool:
        return not self._kubelet.is_alive()

    def wait_for_redundancy(self) -> None:
        self.meridian("status", "--strict")

    def meridian(self, *arguments: str) -> str:
        """Runs an administration command as `kubectl exec` would, until it succeeds: an election makes it fail."""
        command = ["meridian", *arguments]
        output = ""

        def succeeds() -> bool:
            nonlocal output
            done = self.container.execute(command, TIMEOUT_SECONDS)
            output = done.stdout
            if done.returncode != 0:
                self._note(f"{' '.join(command)} has exited with {done.returncode}: {done.stderr.strip()}")
            return done.returncode == 0

        wait_until(f"{' '.join(command)} succeeds in {self.name}", succeeds)
        return output

    def query(self, *arguments: str) -> Any:
        return json.loads(self.meridian(*arguments, "--json"))

    def passes(self, probe: str) -> bool:
        spec = self.container.spec[probe]
        if "exec" in spec:
            try:
                done = self.container.execute(spec["exec"]["command"], spec["timeoutSeconds"])
            except subprocess.TimeoutExpired:
                self._note(f"{probe}: timed out")
                return False
            output = (done.stdout + done.stderr).strip()
            if output and output != self.startup_failure:
                self._note(f"{probe}: {output}")
            self.startup_failure = output if done.returncode else ""
            return done.returncode == 0
        port = self.container.port(spec["httpGet"]["port"])
        connection = http.client.HTTPConnection(self.interface.address, port, timeout=spec["timeoutSeconds"])
        try:
            connection.request("GET", spec["httpGet"]["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException) as error:
            self._note(f"{probe}: {error}")
            return False
        finally:
            connection.close()

    def terminate(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.is_terminating = True
        self._signal = how
        self._deleted.set()

    def release(self) -> None:
        """Waits until the containers have ended, and takes the address away."""
        wait_until(f"{self.name} ends", lambda: self.has_ended)
        self._machine.network.detach(self.interface)

    def _run(self) -> None:
        for container in self._init_containers:
            code = container.start(self.log).wait()
            assert code == 0, f"an init container of {self.name} has exited with {code}"
        if self.manifest["spec"].get("restartPolicy") == "Never":
            self._run_job()
            return
        process = self.container.start(self.log)
        self._supervise(process)
        self.is_ready = False
        assert process.poll() is None, f"{self.name} has exited by itself, with {process.returncode}"
        self._stop(process)

    def _run_job(self) -> None:
        for attempt in range(1 + self._retries):
            if attempt > 0:
                time.sleep(_JOB_BACKOFF_SECONDS)
            self.has_succeeded = self.container.start(self.log).wait() == 0
            if self.has_succeeded:
                return

    def _stop(self, process: subprocess.Popen[bytes]) -> None:
        signalled = time.monotonic()
        process.send_signal(self._signal)
        code = process.wait(self.manifest["spec"]["terminationGracePeriodSeconds"])
        if self._signal == signal.SIGTERM:
            assert code == 0, f"{self.name} has exited with {code} after SIGTERM"
            delay = int(self.container.environment["MERIDIAN_SHUTDOWN_DELAY"].removesuffix("s"))
            assert time.monotonic() - signalled >= delay, f"{self.name} has not waited for Services to move on"

    def _supervise(self, process: subprocess.Popen[bytes]) -> None:
        """Probes the container until it exits or the pod is deleted."""
        spec = self.container.spec
        first_probe = time.monotonic() + spec["startupProbe"]["initialDelaySeconds"]
        has_started, unready, unhealthy = False, 0, 0
        pause: float = _PROBE_SECONDS
        while not self._deleted.wait(pause) and process.poll() is None:
            now = time.monotonic()
            has_started = has_started or (now >= first_probe and self.passes("startupProbe"))
            pause = pause_after(now, _PROBE_SECONDS)
            if not has_started:
                continue
            unready = 0 if self.passes("readinessProbe") else unready + 1
            self.is_ready = unready == 0 or (self.is_ready and unready < spec["readinessProbe"]["failureThreshold"])
            unhealthy = 0 if self.passes("livenessProbe") else unhealthy + 1
            assert unhealthy < spec["livenessProbe"]["failureThreshold"], f"{self.name} fails its liveness probe"

    def _note(self, text: str) -> None:
        with self.log.open("a") as log:
            print(f"kubelet: {text}", file=log)
