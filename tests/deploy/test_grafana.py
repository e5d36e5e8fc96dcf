"""The Grafana files of docker-compose.yml are where Grafana expects them, and match each other and the dashboard."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).parents[2]
SERVICES: Final = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
DASHBOARD: Final = json.loads((ROOT / "deploy/monitoring/grafana-dashboard.json").read_text())

PROVISIONING: Final = "/etc/grafana/provisioning"
"""Grafana's default provisioning directory, which has a subdirectory for each kind of file."""

BUILT_IN: Final = "-- Grafana --"
GRID_COLUMNS: Final = 24


def mounted(folder: str) -> tuple[str, Path]:
    """Return the container path and the checkout path of the only file that is mounted into a directory."""
    mounts = [mount.split(":") for mount in SERVICES["grafana"]["volumes"]]
    ((name, source),) = [
        (Path(place).name, source) for source, place, *_ in mounts if str(Path(place).parent) == folder
    ]
    return name, ROOT / source


def provisioned(kind: str) -> dict[str, Any]:
    """Return the entry in the only provisioning file of this kind.

    Grafana requires a YAML suffix and a known version.
    """
    name, path = mounted(f"{PROVISIONING}/{kind}")
    assert name.endswith((".yml", ".yaml"))
    content = yaml.safe_load(path.read_text())
    assert content.pop("apiVersion") == 1
    ((key, (entry,)),) = content.items()
    assert key == {"datasources": "datasources", "dashboards": "providers"}[kind]
    return dict(entry)


def values(node: Any, key: str) -> Iterator[Any]:
    """Find all values with that key, at any depth."""
    if isinstance(node, dict):
        yield from (value for name, value in node.items() if name == key)
        node = list(node.values())
    if isinstance(node, list):
        for inner in node:
            yield from values(inner, key)


def test_data_source_points_to_the_prometheus_service() -> None:
    source = provisioned("datasources")
    (port,) = SERVICES["prometheus"]["ports"]
    assert source == {
        "name": "Prometheus",
        "type": "prometheus",
        "access": "proxy",
        "url": f"http://prometheus:{port.split(':')[-1]}",
        "isDefault": True,
    }


def test_dashboard_is_mounted_as_a_json_file_in_the_provisioning_path_of_grafana() -> None:
    provider = provisioned("dashboards")
    assert provider["type"] == "file"
    name, path = mounted(provider["options"]["path"])
    assert name.endswith(".json")
    assert json.loads(path.read_text()) == DASHBOARD


def test_dashboard_defines_every_variable_that_it_uses_and_needs_no_import_inputs() -> None:
    assert DASHBOARD["__inputs"] == []
    assert DASHBOARD["id"] is None
    variables = {one["name"]: one for one in DASHBOARD["templating"]["list"]}
    assert (variables["datasource"]["type"], variables["datasource"]["query"]) == ("datasource", "prometheus")
    assert {one["uid"] for one in values(DASHBOARD, "datasource")} == {"${datasource}", BUILT_IN}
    used = {name for text in values(DASHBOARD, "expr") for name in re.findall(r"\$\{?(\w+)", text)}
    assert {name for name in used if not name.startswith("__")} <= set(variables)


def test_panels_have_unique_ids_and_do_not_overlap() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    taken: dict[tuple[int, int], str] = {}
    for panel in panels:
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= GRID_COLUMNS, panel["title"]
        for cell in ((place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])):
            assert taken.setdefault(cell, panel["title"]) == panel["title"]


def test_no_limit_flattens_a_value_on_a_linear_axis() -> None:
    for panel in DASHBOARD["panels"]:
        if re.search("stan_store_map_bytes|process_max_fds", " ".join(values(panel, "expr"))):
            assert [scale["type"] for scale in values(panel, "scaleDistribution")] == ["log"], panel["title"]


def panels_of(kind: str) -> list[dict[str, Any]]:
    found = [panel for panel in DASHBOARD["panels"] if panel["type"] == kind]
    assert found
    return found


def test_each_state_of_a_timeline_has_its_own_text_and_colour() -> None:
    """A timeline that takes its colours from thresholds, which is Grafana's default, ignores its value mappings."""
    for panel in panels_of("state-timeline"):
        field = panel["fieldConfig"]["defaults"]
        assert field["color"]["mode"] == "fixed", panel["title"]
        (mapping,) = field["mappings"]
        states = mapping["options"].values()
        assert len({state["text"] for state in states}) == len(states) > 1, panel["title"]
        assert len({state["color"] for state in states}) == len(states), panel["title"]
        assert panel["options"]["legend"]["showLegend"], panel["title"]


def test_missing_data_does_not_look_healthy() -> None:
    """Grafana writes "No data" in the colour of the lowest threshold, and plots a numeric `noValue` in every gap."""
    for panel in panels_of("stat"):
        assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"] != "green", panel["title"]
        # Over a range, the panel would keep showing the last value of a node that is down.
        assert all(values(panel, "instant")), panel["title"]
    assert not any(values(DASHBOARD, "spanNulls"))
    assert not list(values(DASHBOARD, "noValue"))
