"""Stands in for the container image: a read-only root with this machine's libraries and few of its programs."""

import shlex
import shutil
import subprocess
from pathlib import Path

from helm import DEPLOY
from network import GATEWAY

# The programs that the chart's scripts may use. Debian's slim image has them all.
PROGRAMS = {name: name for name in ["grep", "mv", "sleep", "timeout", "tr"]} | {"sh": "dash", "awk": "mawk"}


def find_program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise FileNotFoundError(f"{name} is not installed")
    return str(Path(path).resolve())


class Image:
    def __init__(self, binary: Path, folder: Path) -> None:
        self._programs = folder
        folder.mkdir()
        shutil.copyfile(binary, folder / "meridian")
        (folder / "meridian").chmod(0o755)
        for name, program in PROGRAMS.items():
            (folder / name).symlink_to(find_program(program))
        self.environment = _dockerfile_environment() | {"PATH": "/image"}

    def mount(self, root: Path, hosts: str, volumes: list[tuple[Path, str, bool]]) -> None:
        """Builds a container's root. Each volume has a source, a mount path and whether it is read-only.

        The root belongs to the superuser, so a container's user can write only to its volumes.
        """
        (root / "etc").mkdir(parents=True)
        (root / "etc/hosts").write_text(hosts)
        (root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
        configuration = root / self.environment["MERIDIAN_CONFIG"].lstrip("/")
        configuration.parent.mkdir()
        shutil.copyfile(DEPLOY / "docker/node.toml", configuration)
        for name in ["lib", "lib64"]:
            (root / name).symlink_to(f"usr/{name}")
        system = [(Path(path), path, True) for path in ["/usr", "/proc", "/dev"]]
        table = ""
        for source, path, is_read_only in [*system, (self._programs, "/image", True), *volumes]:
            target = root / path.lstrip("/")
            target.mkdir(parents=True)
            table += f"{source} {target} none bind,{'ro' if is_read_only else 'rw'}\n"
        (root / "etc/fstab").write_text(table)
        subprocess.run(["mount", "--all", "--fstab", root / "etc/fstab"], check=True)


def _dockerfile_environment() -> dict[str, str]:
    """The image's defaults, which the chart must override wherever it needs another value."""
    last_stage = (DEPLOY / "docker/Dockerfile").read_text().replace("\\\n", " ").rsplit("\nFROM ", 1)[1]
    lines = [line for line in last_stage.splitlines() if line.startswith("ENV ")]
    return dict(pair.split("=", 1) for line in lines for pair in shlex.split(line)[1:])
