"""Runs Helm on the chart."""

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
CHART = DEPLOY / "helm"
NAMESPACE = "data"

Object = dict[str, Any]


class HelmError(Exception):
    """Helm has rejected the chart or the values."""


def lint(values: Object) -> None:
    _run(["lint", "--strict", str(CHART)], values)


def render(values: Object, release: str = "meridian") -> list[Object]:
    """Returns the chart's resources, including the hooks."""
    text = _run(["template", release, str(CHART), "--namespace", NAMESPACE], values)
    return [resource for resource in yaml.load_all(text, yaml.CSafeLoader) if resource]


def of_kind(resources: list[Object], kind: str) -> list[Object]:
    return [resource for resource in resources if resource["kind"] == kind]


def selects(selector: dict[str, str], labels: dict[str, str]) -> bool:
    return selector.items() <= labels.items()


def _run(arguments: list[str], values: Object) -> str:
    values = {"image": {"repository": "localhost/meridian", "tag": "1"}} | values
    command = ["helm", *arguments, "--values", "-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise HelmError(done.stdout + done.stderr)
    return done.stdout
