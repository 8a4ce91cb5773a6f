"""The values of the Helm chart, and the objects that they give."""

import json
import shutil
from pathlib import Path

import pytest
import yaml

from support.deploy import CHART, EVERYTHING, output, pod, render, template

pytestmark = pytest.mark.requires("helm")

LABELS = {"app.kubernetes.io/name": "campanile", "app.kubernetes.io/instance": "jobs"}


def test_every_extension_point_reaches_a_valid_object(tmp_path: Path):
    (tmp_path / "all.yaml").write_text(template(EVERYTHING))
    assert output("kubernetes-validate", "--strict", tmp_path / "all.yaml").count("passed") == 6

    objects = render(EVERYTHING)
    metadata = objects["StatefulSet/jobs"]["spec"]["template"]["metadata"]
    spec = pod(objects)
    assert metadata["labels"] == LABELS | {"team": "ops"}
    assert metadata["annotations"]["team"] == "ops"
    assert objects["ServiceAccount/jobs"]["metadata"]["annotations"] == EVERYTHING["serviceAccount"]["annotations"]
    assert spec["serviceAccountName"] == "jobs"
    assert spec["imagePullSecrets"] == [{"name": "first"}, {"name": "second"}]
    assert (spec["priorityClassName"], spec["affinity"]) == (EVERYTHING["priorityClassName"], EVERYTHING["affinity"])
    (constraint,) = EVERYTHING["topologySpreadConstraints"]
    assert spec["topologySpreadConstraints"] == [constraint | {"labelSelector": {"matchLabels": LABELS}}]
    assert spec["volumes"][-1:] == EVERYTHING["extraVolumes"]

    (download, restore) = spec["initContainers"]
    (node, proxy) = spec["containers"]
    assert ([download], [proxy]) == (EVERYTHING["initContainers"], EVERYTHING["extraContainers"])
    assert restore["args"][1:] == ["s3://backups/prod", "--catch-up=skip"]
    for key in ("image", "imagePullPolicy", "env", "envFrom", "volumeMounts", "securityContext"):
        assert restore[key] == node[key]
    for key, value in [("env", "env"), ("envFrom", "envFrom"), ("volumeMounts", "extraVolumeMounts")]:
        assert node[key][-1:] == EVERYTHING[value]


def test_an_existing_service_account_is_not_created():
    objects = render({"serviceAccount": {"name": "ours"}})
    assert pod(objects)["serviceAccountName"] == "ours"
    assert not any(name.startswith("ServiceAccount/") for name in objects)


def render_as_subchart(parent: Path, values):
    shutil.copytree(CHART, parent / "charts/campanile")
    (parent / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    return render({"campanile": {"image": {"repository": "campanile"}, "insecure": True, **values}}, chart=parent)


def test_a_subchart_with_its_own_name_never_uses_that_of_the_release(tmp_path: Path):
    values = {"serviceAccount": {"create": True}}
    objects = render_as_subchart(tmp_path, values | {"fullnameOverride": "scheduler"})
    assert objects == json.loads(json.dumps(render(values)).replace("jobs", "scheduler"))


def test_the_pods_security_context_changes_key_by_key(tmp_path: Path):
    kept = {"fsGroupChangePolicy": "OnRootMismatch", "seccompProfile": {"type": "RuntimeDefault"}}
    ids = dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"], 10001)
    assert pod(render({}))["securityContext"] == kept | ids | {"runAsNonRoot": True}
    changed = {"runAsNonRoot": False, "runAsUser": 0, "fsGroup": 1000680000, "supplementalGroups": [5]}
    values = {"podSecurityContext": changed | {"runAsGroup": None}}
    for objects in (render(values), render_as_subchart(tmp_path, values)):
        assert pod(objects)["securityContext"] == kept | changed


def test_the_eviction_policy_is_set_where_kubernetes_has_it():
    for version, policy in [("1.26.0", None), ("1.31.2-eks-1", "AlwaysAllow")]:
        budget = render({}, "--kube-version", version)["PodDisruptionBudget/jobs"]
        assert budget["spec"].get("unhealthyPodEvictionPolicy") == policy


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicaCount": 5}, "no value replicaCount: use replicas"),
        ({"serviceAccountName": "ours"}, "use serviceAccount.name"),
        ({"serviceAccount": {"annotations": {"a": "b"}}}, "needs serviceAccount.create"),
        ({"fullnameOverride": "My Jobs"}, "fullnameOverride"),
        ({"persistence": {}}, "persistence"),
        ({"storage": {"class": "ssd"}}, "class"),
        ({"replicas": "three"}, "replicas"),
        ({"image": {"repository": "campanile", "tag": 1.1}}, "image.tag in quotes"),
        ({"pods": {"jobs-0": {"zone": "a"}}}, "jobs-0"),
        ({"restore": {"from": "/backups"}}, "from"),
        ({"restore": {"source": "backups"}}, "source"),
        ({"restore": {"hold": "false"}}, "hold"),
        ({"restore": {"catchUp": "all"}}, "catchUp"),
        ({"env": {"AWS_REGION": "eu-west-1"}}, "env"),
    ],
)
def test_a_wrong_value_is_refused(values, message):
    with pytest.raises(AssertionError, match=f"(?s)failed:.*{message}"):
        template(values)


def test_loosely_typed_values_are_accepted():
    values = {
        "image": {"repository": "campanile", "tag": 20270105},
        "replicas": "5",
        "resources": None,
        "spread": {"kubernetes.io/hostname": None},
        "global": {"team": "ops"},
    }
    objects = render(values)
    assert objects["StatefulSet/jobs"]["spec"]["replicas"] == 5
    assert pod(objects)["containers"][0]["image"] == "campanile:20270105"
    assert len(pod(objects)["topologySpreadConstraints"]) == 1


def test_an_upgrade_that_reuses_the_values_of_the_first_chart_needs_no_newer_default(tmp_path: Path):
    first = "image keysSecret insecure replicas clusterDomain config pods env envFrom storage resources spread"
    first += " terminationGracePeriodSeconds podAnnotations nodeSelector tolerations"
    chart = shutil.copytree(CHART, tmp_path / "chart")
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    (chart / "values.yaml").write_text(json.dumps({key: defaults[key] for key in first.split()}))
    assert render({}, chart=chart) == render({})
