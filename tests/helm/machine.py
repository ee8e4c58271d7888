"""What all pods of a scenario share: the network, DNS, the image and a folder."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from dns import Dns
from image import Image
from network import Network

_LOG_LINES = 25


class Machine:
    def __init__(self, binary: Path) -> None:
        # The kernel then removes all processes, mounts, files and interfaces when this process ends.
        if os.getpid() != 1:
            raise SystemExit("a scenario needs its own namespaces: run scripts/helm-test")
        subprocess.run(["mount", "--no-mtab", "--types", "tmpfs", "--options", "mode=755", "tmpfs", "/run"], check=True)
        os.umask(0o022)
        self.folder = Path("/run/helm-test")
        self.logs = self.folder / "logs"
        self.logs.mkdir(parents=True)
        self.image = Image(binary, self.folder / "image")
        self.binary = self.folder / "image/meridian"
        self.network = Network()
        self.dns = Dns()
        self._started = time.monotonic()

    def report(self, step: str) -> None:
        print(f"{Path(sys.argv[0]).stem}: {time.monotonic() - self._started:4.1f} s: {step}", flush=True)


def run(scenario: Callable[[Machine], None]) -> None:
    """Runs a scenario with the binary that the command line names. Prints the pods' logs if it fails."""
    machine = Machine(Path(sys.argv[1]))
    try:
        scenario(machine)
        for log in machine.logs.iterdir():
            assert "panicked" not in log.read_text(), f"a process of {log.name} has panicked"
    except Exception:
        for log in sorted(machine.logs.iterdir()):
            print(f"--- {log.name}", *log.read_text().splitlines()[-_LOG_LINES:], sep="\n", file=sys.stderr)
        raise
    machine.report("ok")
