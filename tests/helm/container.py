"""Runs the commands of one rendered container, with its environment, user and volumes."""

import re
import subprocess
from pathlib import Path

from helm import Object
from image import find_program
from network import Interface


class Container:
    def __init__(self, spec: Object, pod: Object, root: Path, interface: Interface, defaults: dict[str, str]) -> None:
        self.spec = spec
        self._variables: dict[str, str] = {}
        for variable in spec["env"]:
            if "value" in variable:
                value = self._expand(variable["value"])
            else:
                value = _field(pod["metadata"], variable["valueFrom"]["fieldRef"]["fieldPath"])
            self._variables[variable["name"]] = value
        self.environment = defaults | self._variables
        user = pod["spec"]["securityContext"]
        self._enter = [
            *(find_program("nsenter"), f"--net=/run/netns/{interface.namespace}"),
            *(find_program("chroot"), f"--userspec=+{user['runAsUser']}:+{user['runAsGroup']}"),
            *(f"--groups=+{user['fsGroup']}", str(root)),
        ]

    def start(self, log: Path) -> subprocess.Popen[bytes]:
        command = self._enter + [self._expand(word) for word in self.spec["command"]]
        with log.open("ab") as output:
            return subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )

    def execute(self, command: list[str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Runs a probe, or a command of `kubectl exec`."""
        return subprocess.run(
            self._enter + [self._expand(word) for word in command],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )

    def port(self, name: str) -> int:
        (number,) = (port["containerPort"] for port in self.spec["ports"] if port["name"] == name)
        return int(number)

    def _expand(self, text: str) -> str:
        """Replaces `$(NAME)` and `$$` as the kubelet does."""

        def replace(found: re.Match[str]) -> str:
            return "$" if found[0] == "$$" else self._variables.get(found[1], found[0])

        return re.sub(r"\$\$|\$\(([^)]*)\)", replace, text)


def _field(metadata: Object, path: str) -> str:
    """A value of the downward API."""
    if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
        return str(metadata["labels"].get(label[1], ""))
    return str(metadata[path.removeprefix("metadata.")])
