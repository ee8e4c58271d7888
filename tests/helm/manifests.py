"""Lints and renders the chart with several sets of values, and checks the resources. Takes the schemas' wheel."""

import base64
import subprocess
import sys
import tempfile
from pathlib import Path

import helm
import yaml
from helm import Object, of_kind, selects
from schemas import Schemas

# The oldest version that Chart.yaml allows, and the newest with schemas.
KUBERNETES_VERSIONS = ["1.30", "1.37"]

EVERYTHING: Object = {
    "image": {"repository": "localhost/meridian", "tag": "1", "pullSecrets": ["registry"]},
    "replicas": 5,
    "fullnameOverride": "k" * 48,
    "region": "1",
    "zone": "2",
    "settings": {"max_clients": 2000000, "drills": False, "proxy_protocol_from": ["10.0.0.0/24", "10.1.0.1"]},
    "auth": {"existingSecret": "auth"},
    "tls": {"existingSecret": "tls", "clientSecret": "public", "nodes": "prefer", "allowPlaintextClients": True},
    "encryption": {"dataSecret": "data-key", "backupSecret": "backup-key"},
    "s3": {"existingSecret": "s3", "caSecret": "s3-ca"},
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
    "service": {"annotations": {"a": "b"}},
    "externalService": {"enabled": True, "annotations": {"a": "b"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
    "endpoints": {"urls": ["rediss://kv.example.com:6380"]},
    "peers": {"domain": "fra.example.com", "join": ["meridian-0.iad.example.com:7400"], "annotations": {"a": "b"}},
    "persistence": {"storageClass": "ssd"},
    "spread": {"hosts": "preferred", "zones": "required"},
    "monitoring": {"serviceMonitor": True, "rules": True, "labels": {"release": "prometheus"}},
    "serviceAccountName": "backups",
    "nodeSelector": {"pool": "data"},
    "tolerations": [{"key": "data", "operator": "Exists"}],
    "priorityClassName": "high",
    "podLabels": {"team": "a", "app.kubernetes.io/name": "ignored"},
    "podAnnotations": {"a": "b"},
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "ssd", "operator": "Exists"}]}]
        }
    },
    "extraEnv": [{"name": "AWS_REGION", "value": "eu-central-1"}],
}
SMALLEST: Object = {
    "replicas": 1,
    "init": {"enabled": False, "replication": 1},
    "endpoints": {"enabled": False},
    "hooks": {"upgradeCheck": False, "scaleDown": False},
    "spread": {"hosts": "none", "zones": "none"},
    "podDisruptionBudget": {"enabled": False},
}
RETIRED: Object = {
    "replicas": 0,
    "auth": {"existingSecret": "auth"},
    "tls": {"existingSecret": "tls"},
    "peers": {"join": ["other:7400"]},
}

# Each with a part of the expected message.
REJECTED: list[tuple[Object, str]] = [
    ({"image": {}}, "is required"),
    ({"encryption": {"secret": "key"}}, "secret"),
    ({"replica": 3}, "replica"),
    ({"replicas": 2}, "at least init.replication"),
    ({"init": {"replication": 2}}, "replication"),
    ({"settings": {"data": "/elsewhere"}}, "data"),
    ({"settings": {"maxmemory": "1gb"}}, "use CONFIG SET"),
    ({"peers": {"join": ["other:7400"]}}, "needs auth.existingSecret"),
    ({"auth": {"existingSecret": "auth"}}, "needs tls.existingSecret"),
    ({"fullnameOverride": "k" * 49}, "at most 48 characters"),
]


def check_resources(resources: list[Object], schemas: list[Schemas]) -> None:
    # The Prometheus Operator's resources have no schema here.
    built_in = [resource for resource in resources if not resource["apiVersion"].startswith("monitoring.")]
    errors = [error for schema in schemas for resource in built_in for error in schema.errors(resource)]
    assert not errors, "\n".join(errors)
    assert all(len(resource["metadata"]["name"]) <= 63 for resource in resources)

    (nodes,) = (resource["spec"]["template"] for resource in of_kind(resources, "StatefulSet"))
    jobs = [job["spec"]["template"] for job in of_kind(resources, "Job")]
    selectors = [service["spec"]["selector"] for service in of_kind(resources, "Service")]
    selectors += [budget["spec"]["selector"]["matchLabels"] for budget in of_kind(resources, "PodDisruptionBudget")]
    for selector in selectors:
        assert selects(selector, nodes["metadata"]["labels"]), selector
        assert not any(selects(selector, job["metadata"]["labels"]) for job in jobs), selector
    for pod in (template["spec"] for template in [nodes, *jobs]):
        assert pod["securityContext"]["runAsNonRoot"]
        for container in pod.get("initContainers", []) + pod["containers"]:
            assert container["securityContext"]["readOnlyRootFilesystem"]


def check_optional_parts(resources: list[Object]) -> None:
    (rules,) = of_kind(resources, "PrometheusRule")
    assert rules["spec"] == yaml.safe_load((helm.DEPLOY / "alerts.yml").read_text())

    (monitor,) = (resource["spec"] for resource in of_kind(resources, "ServiceMonitor"))
    selector = monitor["selector"]["matchLabels"]
    (scraped,) = (one for one in of_kind(resources, "Service") if selects(selector, one["metadata"]["labels"]))
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in scraped["spec"]["ports"]]

    (container,) = of_kind(resources, "StatefulSet")[0]["spec"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert variables["MERIDIAN_MAX_CLIENTS"] == "2000000"
    assert variables["MERIDIAN_DRILLS"] == "false"
    assert variables["AWS_CA_BUNDLE"] == "/etc/meridian/s3-ca/ca.crt"
    assert variables["MERIDIAN_PROXY_PROTOCOL_FROM"] == "10.0.0.0/24,10.1.0.1"


def check_default_tls(resources: list[Object]) -> None:
    """Every pod demands TLS, with a generated certificate that is valid for the Service and the pods."""
    (secret,) = (one for one in of_kind(resources, "Secret") if one["metadata"]["name"] == "meridian-tls")
    with tempfile.TemporaryDirectory() as folder:
        for key, value in secret["data"].items():
            Path(folder, key).write_bytes(base64.b64decode(value))
        for host in ["meridian.data.svc.cluster.local", "meridian-2.meridian-peers.data.svc.cluster.local"]:
            for purpose in ["sslserver", "sslclient"]:
                options = ["-CAfile", "ca.crt", "-purpose", purpose, "-verify_hostname", host]
                subprocess.run(["openssl", "verify", *options, "tls.crt"], cwd=folder, check=True, capture_output=True)
    for owner in of_kind(resources, "StatefulSet") + of_kind(resources, "Job"):
        (container,) = owner["spec"]["template"]["spec"]["containers"]
        assert {"name": "MERIDIAN_NODE_TLS", "value": "require"} in container["env"], owner["metadata"]["name"]
    (service,) = (one for one in of_kind(resources, "Service") if one["metadata"]["name"] == "meridian")
    assert sorted(port["port"] for port in service["spec"]["ports"]) == [6380, 8443]


def check_rejected(values: Object, message: str) -> None:
    try:
        helm.render(values)
    except helm.HelmError as error:
        assert message in str(error), error
    else:
        raise AssertionError(f"the chart accepts {values}")


def main() -> None:
    schemas = [Schemas(Path(sys.argv[1]), version) for version in KUBERNETES_VERSIONS]
    for values in [{}, EVERYTHING, SMALLEST, RETIRED]:
        helm.lint(values)
        check_resources(helm.render(values, "shop"), schemas)
    check_default_tls(helm.render({}))
    resources = helm.render(EVERYTHING)
    check_optional_parts(resources)
    for values, message in REJECTED:
        check_rejected(values, message)

    (misspelt,) = of_kind(resources, "StatefulSet")
    misspelt["spec"]["template"]["spec"]["containers"][0]["readynessProbe"] = {}
    assert all(schema.errors(misspelt) for schema in schemas), "the schemas accept an unknown field"
    print("manifests: ok")


if __name__ == "__main__":
    main()
