"""The chart has the values that users of other charts expect, and its pods can be administered from inside."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from server.config.reading.files import read_files
from server.nats.address import Login, parse
from tests.deploy import kustomization
from tests.deploy.chart import CHART, notes, render
from tests.deploy.kubernetes import complaints
from tests.deploy.pods import Manifest, check_configuration, prepare, the

DEPLOY = CHART.parents[1]


def pod_spec(objects: list[Manifest]) -> Manifest:
    return dict(the("StatefulSet", objects)["spec"]["template"]["spec"])


@pytest.mark.spec("O1115")
def test_values_of_a_parent_chart_change_nothing() -> None:
    assert render({"enabled": True, "global": {"imageRegistry": "registry.example"}}) == render({})


@pytest.mark.spec("O1115")
def test_full_name_and_digest_take_precedence() -> None:
    digest = "sha256:" + 64 * "a"
    objects = render({"nameOverride": "a", "fullnameOverride": "b", "image": {"tag": "1", "digest": digest}})
    assert {one["metadata"]["name"] for one in objects} == {"b", "b-client", "b-config"}
    assert pod_spec(objects)["containers"][0]["image"] == f"nats-streaming-server:1@{digest}"


@pytest.mark.spec("O1115")
def test_common_labels_reach_every_object_but_no_selector() -> None:
    values: dict[str, Any] = {
        "backup": {"schedule": "@daily", "claimName": "backups"},
        "exporter": {"serviceMonitor": {"enabled": True}},
        "extraObjects": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "extra"}}],
    }
    before = render(values)
    after = render(values | {"commonLabels": {"team": "orders", "app.kubernetes.io/name": "other"}})
    assert {one["metadata"]["labels"]["team"] for one in after} == {"orders"}
    assert the("StatefulSet", after)["spec"]["template"]["metadata"]["labels"].pop("team") == "orders"
    for kind in ("StatefulSet", "NetworkPolicy", "PodDisruptionBudget", "ServiceMonitor"):
        assert the(kind, after)["spec"] == the(kind, before)["spec"]


@pytest.mark.spec("O1115")
def test_only_extra_objects_that_are_strings_are_templates() -> None:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "{{ .Release.Name }}"}}
    objects = render({"extraObjects": [secret, yaml.safe_dump(secret)]})
    assert [one["metadata"]["name"] for one in objects if one["kind"] == "Secret"] == ["{{ .Release.Name }}", "stan"]


@pytest.mark.spec("O1116")
def test_services_declare_the_nats_ports_as_tcp() -> None:
    objects = [*render({}), *kustomization.build(DEPLOY / "k8s/overlays/three-nodes")]
    ports = [port for one in objects if one["kind"] == "Service" for port in one["spec"]["ports"]]
    assert {port.get("appProtocol") for port in ports if port["name"] != "monitor"} == {"tcp"}


@pytest.mark.spec("O1116")
@pytest.mark.parametrize(
    ("config", "ports"),
    [
        ({"leafnodes": {"port": 7422}, "mqtt": {"listen": 1883}, "websocket": {"listen": "[::]:80"}}, [7422, 1883, 80]),
        ({"leafnodes": {"remotes": []}, "gateway": {"port": 7222}, "mqtt": {"port": -1}}, []),
    ],
)
def test_other_client_ports_admit_the_same_peers_as_the_client_port(config: object, ports: list[int]) -> None:
    peers = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
    policy = the("NetworkPolicy", render({"nats": {"config": config}, "networkPolicy": {"clients": peers}}))
    assert policy["spec"]["ingress"][0] == {"from": peers, "ports": [{"port": port} for port in ("client", *ports)]}


@pytest.mark.spec("O1117")
@pytest.mark.parametrize(("given", "password"), [('a/b +@:"%', 'a/b +@:"%'), (12345678, "12345678"), ("$KEY", "4e+=")])
def test_routes_send_the_password_that_the_route_port_requires(given: object, password: str, tmp_path: Path) -> None:
    values = {
        "stan": {"replicas": 3},
        "env": [{"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "routes", "key": "key"}}}],
        "nats": {"config": {"cluster": {"authorization": {"user": "route", "password": given}}}},
        "cluster": {"extraRoutes": ["nats://eu:6222", "nats://own:login@us:6222"]},
    }
    *_, pod = prepare(render(values), tmp_path, hosts={}, secrets={"routes": {"key": password.encode()}})
    assert check_configuration(pod)[0] == 0
    cluster: Any = read_files(pod.arguments[1], "", pod.environment).nats.child["cluster"]
    assert cluster["authorization"] == {"user": "route", "password": password}
    assert [parse(url).login for url in cluster["routes"]] == [*4 * [Login("route", password)], Login("own", "login")]
    assert "without effect" not in notes(values)


@pytest.mark.parametrize("password", ["12345678-1234-4321-8765-123456789abc", '$a b;"c\\d#', "0123"])
def test_documented_quoting_keeps_a_password_from_a_secret(password: str, tmp_path: Path) -> None:
    section = (DEPLOY.parent / "docs/reference/kubernetes.md").read_text().partition("## Passwords from Secrets")[2]
    values = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)[0])
    values["nats"] = {"config": {"authorization": {"user": "shop", "password": "$SHOP_PASSWORD"}}}
    (pod,) = prepare(render(values), tmp_path, hosts={}, secrets={"shop": {"password": password.encode()}})
    settings = read_files(pod.arguments[1], "", pod.environment).nats.child
    assert settings["authorization"] == {"user": "shop", "password": password}


def test_notes_list_the_route_settings_that_the_chart_cannot_apply() -> None:
    """A route cannot log in with the hash of a password."""
    values = {"nats": {"config": {"cluster": {"port": 1, "authorization": {"user": "a", "password": "$2a$11$x"}}}}}
    assert render(values) == render({})
    assert "without effect: nats.config.cluster.authorization, nats.config.cluster.port" in notes(values)


@pytest.mark.spec("O1118")
def test_pod_names_its_cluster_for_commands_that_do_not_use_the_configuration_file() -> None:
    """stan-admin ignores the file if --server names another NATS server, or if the file cannot be read."""

    def cluster_ids(stan: dict[str, object]) -> list[str]:
        variables = pod_spec(render({"stan": stan}))["containers"][0]["env"]
        return [one["value"] for one in variables if one["name"] == "STAN_CLUSTER"]

    assert cluster_ids({"clusterID": "orders"}) == ["orders"]
    assert cluster_ids({"config": {"cluster_id": "other"}}) == []


@pytest.mark.spec("O1118")
def test_operators_own_variable_is_not_repeated() -> None:
    """Server-side apply rejects two variables with one name."""
    own = {"name": "STAN_SERVER_CONFIG", "value": "mine"}
    variables = pod_spec(render({"env": [own]}))["containers"][0]["env"]
    assert [one for one in variables if one["name"] == own["name"]] == [own]


@pytest.mark.spec("O1119")
def test_maintenance_has_the_servers_image_volume_and_key() -> None:
    encryption = {"enabled": True, "secret": {"name": "keys", "key": "store"}}
    objects = render({"maintenance": ["encrypt"], "store": {"encryption": encryption}})
    assert complaints(objects) == []
    (maintenance,) = pod_spec(objects)["initContainers"]
    (server,) = pod_spec(objects)["containers"]
    assert maintenance["command"] + maintenance["args"] == ["stan-admin", "encrypt", "--dir=/data/stan/store"]
    assert maintenance["image"] == server["image"]
    assert maintenance["volumeMounts"][0] == server["volumeMounts"][0]
    assert [one["name"] for one in maintenance["env"]] == ["NATS_STREAMING_ENCRYPTION_KEY"]


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl on this machine")
def test_documented_maintenance_patch_uses_the_overlays_image(tmp_path: Path) -> None:
    pages = "".join((DEPLOY.parent / f"docs/{part}/kubernetes.md").read_text() for part in ("operate", "reference"))
    overlay, *others = re.findall(r"```yaml\n(.*?)```", pages.partition("## Install with kustomize")[2], re.DOTALL)
    (patch,) = (block for block in others if "initContainers" in block)
    folder = shutil.copytree(DEPLOY / "k8s", tmp_path / "k8s") / "overlays/mine"
    folder.mkdir()
    (folder / "kustomization.yaml").write_text(overlay + patch)
    objects = list(yaml.safe_load_all(subprocess.check_output(["kubectl", "kustomize", folder], timeout=60)))
    assert complaints(objects) == []
    assert pod_spec(objects)["initContainers"][0]["image"].startswith("registry.example/")


def test_renewed_certificates_are_loaded_unless_the_operator_turns_that_off() -> None:
    def settings(objects: list[Manifest]) -> list[str]:
        return re.findall(r"reload_certificates: (\w+)", the("ConfigMap", objects)["data"]["stan.conf"])

    assert settings(render({})) == ["true"]
    assert settings(kustomization.build(DEPLOY / "k8s/overlays/tls")) == ["true"]
    assert settings(render({"stan": {"config": {"reload_certificates": False}}})) == ["false"]
