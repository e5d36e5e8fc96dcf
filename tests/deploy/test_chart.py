"""The Helm chart renders valid objects and a configuration that the server accepts, and rejects bad values clearly."""

import json
from pathlib import Path
from typing import Any, Final

import pytest
import yaml
from helm_python import lint
from helm_python.errors import HelmError

from tests.deploy.chart import CHART, notes, render
from tests.deploy.kubernetes import complaints
from tests.deploy.pods import Manifest, certificate, check_configuration, prepare, the
from tests.support.network.nats_jwt import Operator
from tests.support.servers.warm_python import run

VALUES: Final = {path.stem: path for path in sorted((Path(__file__).parent / "values").glob("*.yaml"))}

VALID: Final = "nats-streaming-server: configuration is valid\n"


def sql(**values: object) -> dict[str, Any]:
    """Return the chart values for an SQL store."""
    return {"type": "sql", "sql": values}


def copying(**jetstream: object) -> dict[str, Any]:
    """Return the chart values with this `jetstream` section of the streaming server."""
    return {"stan": {"config": {"jetstream": jetstream}}}


def after_former_chart(values: dict[str, Any]) -> list[Manifest]:
    """Render the Helm release `bus` with former-chart.yaml, followed by these values."""

    def merged(first: dict[str, Any], second: dict[str, Any]) -> dict[str, Any]:
        nested = {key: merged(first.get(key, {}), value) for key, value in second.items() if isinstance(value, dict)}
        return first | second | nested

    objects = render(merged(yaml.safe_load((CHART.parent / "former-chart.yaml").read_text()), values), "bus")
    assert complaints(objects) == []
    return objects


@pytest.fixture(params=["defaults", *VALUES])
def values(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Provide the default values, and then those of each file in the directory `values`."""
    return dict(yaml.safe_load(VALUES[request.param].read_text())) if request.param in VALUES else {}


def test_objects_match_the_kubernetes_schemas(values: dict[str, Any]) -> None:
    assert complaints(render(values)) == []


def test_configuration_rendered_by_the_chart_passes_the_server_configuration_check(
    values: dict[str, Any], tmp_path: Path
) -> None:
    login = {
        "stan.creds": Operator().credentials("stan").encode(),
        "password": b"secret",
        "source": b"nss:it's\\\"$x)@tcp(db)/nss\n",
    }
    secrets = {"certificate": certificate("*.stan"), "login": login}
    *_, last = prepare(render(values), tmp_path / "pods", hosts={}, secrets=secrets)
    status, text = check_configuration(last)
    assert (status, text.endswith(VALID)) == (0, True), text
    expected = ("no effect", 'write_deadline "5s" is raised to "10s"', "authenticates with PAM or IAM")
    assert [line for line in text.splitlines()[:-1] if not any(one in line for one in expected)] == []


@pytest.mark.spec("O1307", "O1309")
@pytest.mark.parametrize(
    ("given", "has_route_port"),
    [
        (copying(mirror=["a"]), False),
        (copying(mirror=["a"]) | {"cluster": {"extraRoutes": ["nats://127.0.0.1:7"]}}, True),
        (copying(mirror=["a"]) | {"store": {"type": "memory"}, "nats": {"config": {"store_dir": "/streams"}}}, False),
        (copying(mirror=["a"], url="nats://127.0.0.1:7") | {"store": {"type": "memory"}}, True),
    ],
)
def test_single_server_can_mirror(given: dict[str, Any], tmp_path: Path, *, has_route_port: bool) -> None:
    objects = render(given)
    assert ("0.0.0.0:6222" in the("ConfigMap", objects)["data"]["stan.conf"]) is has_route_port
    (pod,) = prepare(objects, tmp_path / "pods", hosts={})
    status, text = check_configuration(pod)
    assert status == 0, text


@pytest.mark.spec("O1000")
def test_compression_is_configured_only_on_request(tmp_path: Path) -> None:
    objects = render({"store": {"file": {"compress": True, "options": {"sync": False}}}})
    text = the("ConfigMap", objects)["data"]["stan.conf"].replace('"', "")
    assert "compress: true" in text
    assert "sync: false" in text
    *_, pod = prepare(objects, tmp_path / "pods", hosts={}, secrets={})
    assert check_configuration(pod)[0] == 0
    assert "compress" not in str(render({}))


@pytest.mark.spec("O890")
def test_work_queue_settings_reach_the_server(tmp_path: Path) -> None:
    """`false` and `0s` are rendered too, so that a channel can override the global settings."""
    objects = render(yaml.safe_load(VALUES["work-queues"].read_text()))
    *_, pod = prepare(objects, tmp_path / "pods", hosts={}, secrets={})
    done = run("server", [*pod.arguments, "-t", "--json"], environment=pod.environment)
    limits = json.loads(done.stdout)["store_limits"]
    keys = ("remove_acked", "min_age", "refuse_when_full", "single_active")
    assert [[one[key] for key in keys] for one in (limits, *limits["channels"].values())] == [
        [True, "10m0s", True, True],
        [False, "10m0s", False, False],
        [True, "0s", True, True],
    ]


def test_chart_passes_helm_lint(values: dict[str, Any]) -> None:
    report = lint(CHART, values)
    assert [message for message in report["messages"] if message["severity"] > 1] == []


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"stan": {"replica": 3}}, "additional properties 'replica' not allowed"),
        ({"stan": {"replicas": 2}}, "a cluster has 3, 5 or 7 nodes; 2 replicas require store.ft.group"),
        ({"store": {"type": "files"}}, "value must be one of 'file', 'memory', 'sql'"),
        ({"store": {"volume": {"storageSize": "much"}}}, "at '/store/volume/storageSize': 'much' does not match"),
        ({"stan": {"credentials": {"secret": {"name": "x"}}}}, "missing property 'key'"),
        ({"stan": {"replicas": 4}}, "value must be one of 1, 2, 3, 5, 7"),
        ({"store": {"ft": {"group": "a"}}}, "store.ft.group: an FT group requires a shared volume"),
        ({"store": {"ft": {"group": "a"}, "type": "memory"}}, "set store.type to file or sql"),
        ({"store": {"type": "sql"}}, "store.sql: a data source is required: set store.sql.secret"),
        ({"store": sql(source="a", secret={"name": "a", "key": "b"})}, "set either source or secret, not both"),
        ({"store": sql(secret={"name": "a"})}, "at '/store/sql/secret'"),
        ({"store": sql(driver="oracle")}, "value must be one of 'postgres', 'mysql'"),
        (
            {"store": sql(source="dbname=a"), "stan": {"replicas": 3}},
            "each node of a cluster needs its own database",
        ),
        ({"store": sql(secret={"name": "a", "key": "b"}), "stan": {"replicas": 3}}, "use $(POD_NAME) in the"),
        ({"store": sql(source="dbname=a", initdb={"enabled": True})}, "create the tables before installing"),
        ({"store": {"encryption": {"enabled": True}}}, "set store.encryption.secret to the secret that holds the key"),
        ({"store": {"partitioning": {"enabled": True}}}, "list this server's channels in store.limits.channels"),
        ({"store": {"partitioning": {"enabled": True}}, "stan": {"replicas": 3}}, "install a release with"),
        (
            {"store": {"cluster": {"group": "eu"}}},
            "store.cluster.group: a cluster group requires partitioning and clustering",
        ),
        ({"store": {"backup": {"enabled": True}}}, "write a script that begins with #!"),
        (
            {"store": {"backup": {"enabled": True, "s3Path": "s3://x"}}},
            "store.backup.s3Path: this chart has no backup sidecar",
        ),
        ({"store": {"backup": {"enabled": True}, "type": "memory"}}, "archiving requires store.type=file, not memory"),
        (
            {"store": {"volume": {"persistentVolumeClaim": {"claimName": "x"}}}},
            "only an FT group with a file store shares a volume",
        ),
        ({"store": {"type": "memory"}, "stan": {"replicas": 3}}, "3 nodes need store.type=file"),
        ({"store": {"file": {"path": "/elsewhere"}}}, "/elsewhere must be below store.volume.mount, /data/stan"),
        ({"stan": {"image": "nats-streaming:0.25.6"}}, "nats-streaming:0.25.6 is the original server"),
        ({"stan": {"tls": {"enabled": True}}}, "stan.tls.enabled needs stan.tls.secretName"),
        ({"stan": {"replicas": 3}, "cluster": {"enabled": False}}, "several nodes need routes"),
        (
            {"gateway": {"enabled": True}},
            "gateway.enabled: not supported: put the NATS configuration keys in nats.config",
        ),
        ({"backup": {"schedule": "@daily"}}, "backup.claimName: name the claim"),
        ({"backup": {"restore": "a", "claimName": "b"}, "store": {"type": "memory"}}, "require store.type=file"),
        ({"updateStrategy": {"type": "Recreate"}}, "value must be one of 'RollingUpdate', 'OnDelete'"),
        ({"updateStrategy": {"type": "OnDelete", "rollingUpdate": {"partition": 1}}}, "set it to null"),
        ({"maintenance": ["restore"]}, "value must be one of 'compact', 'encrypt'"),
        ({"maintenance": ["compact"], "store": {"type": "memory"}}, "maintenance: requires store.type=file"),
        ({"maintenance": ["compact", "--decompress"], "store": {"file": {"compress": True}}}, "would compress again"),
        ({"nats": {"externalAccess": True}}, "set service.type=LoadBalancer"),
        (copying(mirror=["a"]) | {"store": {"type": "memory"}}, "stan.config.jetstream: without a volume"),
        (copying(mirror=["a"]) | {"store": {"volume": {"enabled": False}}}, "are lost with the pod"),
        (copying(source=["a=A"]) | {"store": sql(source="dbname=a")}, "set nats.config.store_dir"),
    ],
)
def test_chart_rejects_invalid_values_with_an_explanatory_error(values: dict[str, Any], expected: str) -> None:
    with pytest.raises(HelmError) as caught:
        render(values)
    assert expected in str(caught.value)


def test_ignored_values_of_the_former_chart_are_listed_in_the_notes() -> None:
    values = yaml.safe_load(VALUES["former-chart"].read_text())
    assert "Values without effect: exporter.enabled, exporter.image, exporter.serviceMonitor.path, " in notes(values)
    assert "Values without effect" not in notes({})


@pytest.mark.spec("O956")
@pytest.mark.parametrize(
    ("strategy", "expected"),
    [
        ({}, None),
        (None, None),
        ({"type": "OnDelete"}, {"type": "OnDelete", "rollingUpdate": None}),
        ({"type": "RollingUpdate"}, {"type": "RollingUpdate"}),
        ({"rollingUpdate": {"partition": 2}}, {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}),
    ],
)
def test_update_strategy_is_rendered_only_if_set_and_restarts_no_pod(strategy: object, expected: object) -> None:
    objects = render({"updateStrategy": strategy})
    spec = the("StatefulSet", objects)["spec"]
    assert complaints(objects) == []
    assert spec.pop("updateStrategy", None) == expected
    assert spec == the("StatefulSet", render({}))["spec"]


def test_notes_do_not_suggest_rollout_status_with_on_delete() -> None:
    """That command supports only rolling updates."""
    assert "rollout status" in notes({})
    assert "rollout status" not in notes({"updateStrategy": {"type": "OnDelete"}})


@pytest.mark.spec("O450")
def test_ft_group_shares_one_volume_and_is_not_clustered() -> None:
    objects = render(yaml.safe_load(VALUES["group"].read_text()))
    spec = the("StatefulSet", objects)["spec"]
    assert "volumeClaimTemplates" not in spec
    assert {"name": "data", "persistentVolumeClaim": {"claimName": "shared"}} in spec["template"]["spec"]["volumes"]
    assert "node_id" not in the("ConfigMap", objects)["data"]["stan.conf"]


@pytest.mark.spec("O69")
def test_sql_password_is_rendered_only_into_a_secret() -> None:
    """The original server's chart kept it in a ConfigMap, where anyone could read it."""
    objects = render({"store": sql(source="host=db password=pa55 dbname=$(POD_NAME)")})
    assert [one["kind"] for one in objects if "pa55" in str(one)] == ["Secret"]


def test_pod_template_changes_only_with_the_configuration() -> None:
    before, same, after = (
        the("StatefulSet", render({"store": {"limits": {"max_msgs": number}}}))["spec"]["template"]
        for number in (1, 1, 2)
    )
    assert before == same
    assert before != after


@pytest.mark.spec("O840")
def test_upgrade_from_the_original_chart_keeps_immutable_fields_and_server_settings() -> None:
    """The server still runs standalone, as the same user and with the same cluster ID."""
    objects = after_former_chart({})
    spec = the("StatefulSet", objects, "bus")["spec"]
    assert (spec["selector"], spec["podManagementPolicy"]) == ({"matchLabels": {"app": "bus"}}, "OrderedReady")
    (claim,) = spec["volumeClaimTemplates"]
    assert (claim["metadata"], claim["spec"]["resources"]) == ({"name": "bus-pvc"}, {"requests": {"storage": "1Gi"}})
    assert "runAs" not in str(spec)
    assert "livenessProbe" not in str(spec)
    configuration = the("ConfigMap", objects)["data"]["stan.conf"]
    assert 'id: "bus"' in configuration
    assert "cluster" not in configuration


@pytest.mark.spec("O840")
@pytest.mark.parametrize(("is_existing", "used", "created"), [(False, "bus-pvc", ["bus-pvc"]), (True, "mine", [])])
def test_upgrade_from_the_original_chart_keeps_the_persistent_volume_claim(
    is_existing: bool, used: str, created: list[str]
) -> None:
    """Unless `existingClaim` was set, that chart created the claim, so Helm would delete it if ours did not."""
    claim = {"claimName": "mine", "existingClaim": is_existing}
    objects = after_former_chart({"store": {"volume": {"persistentVolumeClaim": claim}}})
    volumes = the("StatefulSet", objects)["spec"]["template"]["spec"]["volumes"]
    assert {"name": "bus-pvc", "persistentVolumeClaim": {"claimName": used}} in volumes
    assert [one["metadata"]["name"] for one in objects if one["kind"] == "PersistentVolumeClaim"] == created


@pytest.mark.spec("O840")
def test_ca_implies_client_verification_except_after_an_upgrade_from_the_original_chart() -> None:
    """The original server's chart required client certificates only if `verify` was set.

    An upgrade from that chart must not lock out clients that have none.
    """
    tls = {"secret": {"name": "certificate"}, "ca": "ca.crt"}
    assert "verify: true" in str(render({"nats": {"tls": tls}}))
    assert "verify: true" not in str(after_former_chart({"nats": {"tls": tls}}))
    assert "verify: true" in str(after_former_chart({"nats": {"tls": tls | {"verify": True}}}))


@pytest.mark.spec("O841")
def test_custom_pod_settings_are_rendered_without_changing_selector_labels_or_exposing_passwords() -> None:
    """The Helm values add labels, an init container, a volume and a NATS password."""
    values = yaml.safe_load(VALUES["additions"].read_text())
    objects = render(values)
    spec = the("StatefulSet", objects)["spec"]
    pod = spec["template"]["spec"]
    assert spec["template"]["metadata"]["labels"] == {"team": "orders"} | spec["selector"]["matchLabels"]
    assert pod["initContainers"] == values["initContainers"]
    assert values["extraVolumes"][0] in pod["volumes"]
    assert values["extraVolumeMounts"][0] in pod["containers"][0]["volumeMounts"]
    assert [one["kind"] for one in objects if "$c #" in str(one)] == ["Secret"]
