"""One release with keys and a shared volume: backup, restore, import and live migration, all in `kubectl exec`."""

import secrets
import subprocess

from conditions import TIMEOUT_SECONDS, wait_until
from machine import Machine, run
from network import GATEWAY
from pod import Pod
from release import Release

VALUE = "a value of the old server"


def migrate(machine: Machine, pod: Pod) -> None:
    """The processes end with the scenario's namespace."""
    settings = ["--bind", GATEWAY, "--protected-mode", "no", "--save", "", "--repl-diskless-sync-delay", "0"]
    subprocess.Popen(["redis-server", *settings], cwd=machine.folder, stdout=subprocess.DEVNULL)
    write = ["redis-cli", "-h", GATEWAY, "set", "greeting", VALUE]
    wait_until("Redis takes a write", lambda: subprocess.run(write, capture_output=True, check=False).stdout == b"OK\n")
    source = f"redis://{GATEWAY}:6379"
    pod.meridian("db", "create", "shop")
    start = ["sh", "-c", f"meridian migrate start {source} --db shop >/tmp/migration.log 2>&1 &"]
    pod.container.execute(start, TIMEOUT_SECONDS).check_returncode()
    wait_until("the migration follows", lambda: "following" in pod.meridian("migrate", "status"))
    pod.meridian("migrate", "cutover", "shop")
    pod.meridian("migrate", "finish", "shop")


def scenario(machine: Machine) -> None:
    values = {
        "encryption": {"dataSecret": "data-key", "backupSecret": "backup-key"},
        "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
        "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
    }
    release = Release(machine, values)
    for name in ["data-key", "backup-key"]:
        release.secrets[name] = {"key": secrets.token_hex(32).encode()}
    release.install()
    release.wait()
    migrate(machine, release.pods[0])
    machine.report("migrated")

    pod = release.pods[1]
    pod.meridian("backup", "schedule", "/backups/scheduled")
    pod.meridian("backup", "create", "/backups/manual")
    restored = pod.meridian("backup", "restore", "/backups/manual", "--db", "shop", "--as", "copy")
    assert "copy: created, 1 keys" in restored
    pod.meridian("export", "/tmp/copy.jsonl", "--db", "copy")
    assert pod.container.execute(["grep", VALUE, "/tmp/copy.jsonl"], TIMEOUT_SECONDS).returncode == 0
    stored = [file for folder in [machine.folder / "backups", release.volume(1)] for file in folder.rglob("*")]
    assert not [file for file in stored if file.is_file() and VALUE.encode() in file.read_bytes()]
    machine.report("backed up and restored, all encrypted")


if __name__ == "__main__":
    run(scenario)
