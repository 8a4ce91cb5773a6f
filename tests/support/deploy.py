"""What the tests of the packages, the wheel and the Helm chart share."""

import json
import os
import subprocess
import tempfile
from itertools import pairwise

import yaml

from support.harness import BINARY, ROOT, environment

CHART = ROOT / "deploy/helm/campanile"
EVERYTHING = {
    "image": {"repository": "campanile", "pullPolicy": "Always", "pullSecrets": [{"name": "first"}]},
    "imagePullSecrets": [{"name": "second"}],
    "restore": {"source": "s3://backups/prod", "hold": True, "catchUp": "skip"},
    "env": [{"name": "AWS_REGION", "value": "eu-west-1"}],
    "envFrom": [{"secretRef": {"name": "aws"}}],
    "serviceAccount": {"create": True, "annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/jobs"}},
    "clientService": {"type": "NodePort", "annotations": {"team": "ops"}},
    "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 2, "whenUnsatisfiable": "DoNotSchedule"}],
    "podLabels": {"team": "ops", "app.kubernetes.io/name": "other"},
    "podAnnotations": {"team": "ops"},
    "priorityClassName": "system-cluster-critical",
    "affinity": {"nodeAffinity": {}},
    "initContainers": [{"name": "download", "image": "tools"}],
    "extraContainers": [{"name": "proxy", "image": "tools"}],
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}
"""Values that use every extension point."""


def output(*command, **variables):
    result = subprocess.run(command, env=environment() | variables, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise AssertionError(f"{command} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def check_notices(text):
    """Checks that each kind of code in the binary is named, and has its own licence text."""
    sections = text.split("\n" + "=" * 80 + "\n")
    for name, words in [
        ("tokio 1.", "Tokio Contributors"),
        ("openraft 0.", "Apache License"),
        ("cel 0.", "Permission is hereby granted"),
        ("RocksDB", "The LevelDB Authors"),
        ("OpenSSL", "Apache License"),
        ("librdkafka", "Magnus Edenhill"),
        ("mimalloc", "Microsoft Corporation"),
        ("npm packages", "Marijn Haverbeke"),
    ]:
        assert any(name in titles and words in body for titles, body in pairwise(sections)), name
    assert "GENERAL PUBLIC LICENSE" not in text


def path_with_binary(directory):
    """Returns a PATH in which `campanile` is the binary under test, as in the image."""
    (directory / "bin").mkdir()
    (directory / "bin/campanile").symlink_to(BINARY)
    return f"{directory / 'bin'}{os.pathsep}{os.environ['PATH']}"


def template(values, *options, chart=CHART):
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"image": {"repository": "campanile"}, "insecure": "keysSecret" not in values, **values}, file)
        file.flush()
        return output("helm", "template", "jobs", chart, "--namespace", "ops", "--values", file.name, *options)


def render(values, *options, chart=CHART):
    """Returns the objects by `KIND/NAME`."""
    objects = yaml.safe_load_all(template(values, *options, chart=chart))
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in objects}


def pod(objects):
    return objects["StatefulSet/jobs"]["spec"]["template"]["spec"]
