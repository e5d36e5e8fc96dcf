"""The chart's `merge` values change any field and keep the others, and its Jobs fit beside a server."""

import copy
import re
import shutil
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.deploy import chart
from tests.deploy.chart import CHART, render
from tests.deploy.kubernetes import complaints
from tests.deploy.pods import Manifest, the

JOBS: Final = {"backup": {"schedule": "@daily", "claimName": "backups", "restore": "stan.backup"}}
FILE_STORE: Final = JOBS | {
    "maintenance": ["compact"],
    "stan": {"auth": {"token": "secret"}},
    "exporter": {"serviceMonitor": {"enabled": True}},
    "store": {"backup": {"enabled": True, "backupScript": "#!/bin/sh\n\nrm $2 $3\n"}},
    "updateStrategy": {"type": "OnDelete"},
}
SQL_STORE: Final = {"store": {"type": "sql", "sql": {"source": "dbname=$(POD_NAME)\n"}}}
FORMER_CLAIM: Final = {
    "formerChart": True,
    "store": {"cluster": {"enabled": False}, "volume": {"persistentVolumeClaim": {"claimName": "mine"}}},
}
SMALL: Final = {"cpu": "50m", "memory": "96Mi"}


def with_merge(values: dict[str, Any], path: str, merge: object) -> dict[str, Any]:
    """Return a copy of the values, with `merge` below the dotted path."""
    section = result = copy.deepcopy(values)
    for key in path.split("."):
        section = section.setdefault(key, {})
    section["merge"] = merge
    return result


def server_pod(objects: list[Manifest]) -> Manifest:
    return dict(the("StatefulSet", objects)["spec"]["template"]["spec"])


def job_containers(objects: list[Manifest]) -> list[Manifest]:
    jobs = (the("CronJob", objects)["spec"]["jobTemplate"], the("Job", objects))
    return [job["spec"]["template"]["spec"]["containers"][0] for job in jobs]


@pytest.mark.parametrize(
    ("path", "kind", "name", "values"),
    [
        ("statefulSet", "StatefulSet", "stan", FILE_STORE),
        ("service", "Service", "stan-client", FILE_STORE),
        ("headlessService", "Service", "stan", FILE_STORE),
        ("configMap", "ConfigMap", "stan-config", FILE_STORE),
        ("podDisruptionBudget", "PodDisruptionBudget", "stan", FILE_STORE),
        ("networkPolicy", "NetworkPolicy", "stan", FILE_STORE),
        ("exporter.serviceMonitor", "ServiceMonitor", "stan", FILE_STORE),
        ("backup.cronJob", "CronJob", "stan-backup", FILE_STORE),
        ("backup.restoreJob", "Job", "stan-restore", FILE_STORE),
        ("loginSecret", "Secret", "stan-nats-login", FILE_STORE),
        ("sqlSecret", "Secret", "stan-sql-source", SQL_STORE),
        ("store.volume", "PersistentVolumeClaim", "stan-pvc", FORMER_CLAIM),
    ],
)
@pytest.mark.spec("O1121")
def test_merge_changes_only_the_given_field(path: str, kind: str, name: str, values: dict[str, Any]) -> None:
    objects = render(with_merge(values, path, {"metadata": {"labels": {"team": "orders"}}}))
    assert the(kind, objects, name)["metadata"]["labels"].pop("team") == "orders"
    if path == "backup.restoreJob":
        assert the("StatefulSet", objects)["metadata"]["annotations"].pop("stan/restore-job")
    assert objects == render(values)


def test_documented_example_adds_to_what_the_chart_renders() -> None:
    section = (CHART.parents[2] / "docs/reference/kubernetes.md").read_text().partition("## Change any field")[2]
    values = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)[0])
    values["backup"] |= JOBS["backup"]
    objects = render(values)
    assert complaints(objects) == []

    assert [port["port"] for port in the("Service", objects, "stan-client")["spec"]["ports"]] == [4222, 8080]
    assert server_pod(objects)["automountServiceAccountToken"] is True
    assert the("CronJob", objects)["spec"]["jobTemplate"]["metadata"]["annotations"] == {"example.com/team": "orders"}
    for container in (*server_pod(objects)["containers"], *job_containers(objects)):
        assert container["envFrom"] == [{"secretRef": {"name": "stan-passwords"}}]
    for claim in (*the("StatefulSet", objects)["spec"]["volumeClaimTemplates"], the("PersistentVolumeClaim", objects)):
        assert claim["metadata"]["annotations"]["example.com/snapshots"] == "daily"
        assert claim["spec"]["resources"] == {"requests": {"storage": "10Gi"}}


@pytest.mark.spec("O1121")
def test_items_are_merged_by_mount_path_name_or_port_and_otherwise_appended() -> None:
    mounts = [{"name": "tmp", "mountPath": "/var/tmp"}, {"name": "config", "readOnly": True}]
    rule = {"ports": [{"port": 7222}]}
    values = with_merge(FILE_STORE, "container", {"volumeMounts": mounts})
    values = with_merge(values, "exporter.serviceMonitor", {"spec": {"endpoints": [{"port": "monitor", "path": "/"}]}})
    values = with_merge(values, "networkPolicy", {"spec": {"ingress": [rule]}})

    expected = render(FILE_STORE)
    _, config, _ = own_mounts = server_pod(expected)["containers"][0]["volumeMounts"]
    config["readOnly"] = True
    own_mounts.append(mounts[0])
    the("ServiceMonitor", expected)["spec"]["endpoints"][0]["path"] = "/"
    the("NetworkPolicy", expected)["spec"]["ingress"].append(rule)
    assert render(values) == expected


@pytest.mark.spec("O1121")
def test_empty_values_and_lists_of_strings_replace_the_charts() -> None:
    fields = {"args": ["-V"], "ports": [], "resources": {}, "imagePullPolicy": ""}
    changes = {"securityContext": {"readOnlyRootFilesystem": False}, "startupProbe": {"periodSeconds": 0}}
    (container,) = server_pod(render({"container": {"merge": fields | changes}}))["containers"]
    assert {key: container[key] for key in fields} == fields
    assert container["securityContext"]["readOnlyRootFilesystem"] is False
    assert container["startupProbe"]["periodSeconds"] == 0


@pytest.mark.parametrize("merge", [{"spec": {"replicas": None}}, {"spec": {}, "metadata": {}}])
@pytest.mark.spec("O1121")
def test_unset_key_changes_nothing(merge: object) -> None:
    assert render({"statefulSet": {"merge": merge}}) == render({})


def test_containers_of_stan_admin_get_the_servers_variables_but_not_its_probes_or_requests() -> None:
    variable = {"name": "KEY", "value": "1"}
    resources = {"requests": {"cpu": 1}, "limits": {"cpu": 2}}
    merge = {"env": [variable], "livenessProbe": {"periodSeconds": 1}, "resources": resources}
    objects = render(with_merge(FILE_STORE, "container", merge))
    (maintenance,) = server_pod(objects)["initContainers"]
    for container in (maintenance, *job_containers(objects)):
        assert container["env"] == [variable]
        assert "livenessProbe" not in container
    assert maintenance["resources"] == server_pod(objects)["containers"][0]["resources"]
    assert job_containers(objects)[0]["resources"] == {"requests": SMALL, "limits": {"cpu": 2}}


def test_merged_configuration_files_restart_the_pods() -> None:
    objects = render({"configMap": {"merge": {"data": {"users.conf": "users: []"}}}})
    assert the("StatefulSet", objects)["spec"]["template"] != the("StatefulSet", render({}))["spec"]["template"]


def test_disruption_budget_can_be_left_out() -> None:
    others = [one for one in render({}) if one["kind"] != "PodDisruptionBudget"]
    assert render({"podDisruptionBudget": {"enabled": False}}) == others


@pytest.mark.parametrize(
    ("limits", "lowered"),
    [
        ({"cpu": 1, "memory": "1Gi"}, []),
        ({"cpu": "51m", "memory": "101M"}, []),
        ({"cpu": 0.051, "memory": 100663297}, []),
        ({"cpu": "1e-1", "memory": "1E"}, []),
        ({"cpu": "49m", "memory": "100M"}, ["cpu", "memory"]),
        ({"cpu": 0.049, "memory": 100663295}, ["cpu", "memory"]),
        ({"cpu": "49000u", "memory": "1e8"}, ["cpu", "memory"]),
        ({"cpu": ".5", "memory": "0.09Gi"}, ["memory"]),
        ({"memory": "98303Ki"}, ["memory"]),
    ],
)
def test_jobs_keep_the_limits_and_request_no_more(limits: dict[str, Any], lowered: list[str]) -> None:
    objects = render(JOBS | {"resources": {"requests": limits, "limits": limits}})
    expected = {"requests": SMALL | {name: limits[name] for name in lowered}, "limits": limits}
    assert [container["resources"] for container in job_containers(objects)] == [expected, expected]


def test_backup_resources_change_only_the_jobs() -> None:
    servers = {"resources": {"limits": {"cpu": 1, "memory": "1Gi"}}}
    own = {"requests": {"cpu": 2}, "limits": {"memory": "2Gi"}}
    objects = render(servers | {"backup": JOBS["backup"] | {"resources": own}})
    expected = {"requests": {"cpu": 1, "memory": "96Mi"}, "limits": {"cpu": 1, "memory": "2Gi"}}
    assert [container["resources"] for container in job_containers(objects)] == [expected, expected]
    assert server_pod(objects) == server_pod(render(servers))


def test_chart_renders_the_same_without_these_defaults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`helm upgrade --reuse-values` replaces the defaults with those of the installed chart."""

    def without_merge(values: dict[str, Any]) -> dict[str, Any]:
        kept = {key: value for key, value in values.items() if key != "merge" and value != {"merge": {}}}
        return {key: without_merge(value) if isinstance(value, dict) else value for key, value in kept.items()}

    expected = [render(values) for values in (FILE_STORE, SQL_STORE)]
    defaults = without_merge(yaml.safe_load((CHART / "values.yaml").read_text()))
    del defaults["podDisruptionBudget"], defaults["backup"]["resources"]
    (shutil.copytree(CHART, tmp_path / "stan") / "values.yaml").write_text(yaml.safe_dump(defaults))
    monkeypatch.setattr(chart, "CHART", tmp_path / "stan")
    assert [render(values) for values in (FILE_STORE, SQL_STORE)] == expected
