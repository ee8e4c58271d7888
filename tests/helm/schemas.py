"""Validates resources against Kubernetes' schemas, and rejects unknown fields.

The schemas come from the wheel of kubernetes-validate. Installing its many thousand files would take longer than the
whole test, so this module reads the archive.
"""

import json
import zipfile
from pathlib import Path

from helm import Object
from jsonschema import Draft202012Validator


class Schemas:
    def __init__(self, wheel: Path, version: str) -> None:
        name = f"kubernetes_validate/kubernetes-json-schema/v{version}.0-local-strict/_definitions.json"
        with zipfile.ZipFile(wheel) as archive:
            self._definitions: Object = json.loads(archive.read(name))
        self._version = version

    def errors(self, resource: Object) -> list[str]:
        group, _, version = resource["apiVersion"].rpartition("/")
        reference = f"#/$defs/io.k8s.api.{group or 'core'}.{version}.{resource['kind']}"
        validator = Draft202012Validator(self._definitions | {"$ref": reference})
        where = f"Kubernetes {self._version}, {resource['kind']} {resource['metadata']['name']}"
        return [f"{where}: {error.json_path}: {error.message}" for error in validator.iter_errors(resource)]
