"""Evaluates the panels of the Grafana dashboard in Prometheus, and applies their legends, mappings and thresholds."""

import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.monitoring.prometheus import POLL_S, TIMEOUT_S, value

DASHBOARD = Path(__file__).parents[3] / "deploy" / "monitoring" / "grafana-dashboard.json"

Ask = Callable[[str], list[dict]]


def bound(expression: str) -> str:
    """Replace the variables of a dashboard query so that it selects everything over the last few seconds."""
    for name, text in (("__rate_interval", "10s"), ("__interval", "10s"), ("__range", "1m")):
        expression = expression.replace(f"${name}", text)
    return re.sub(r"\$\w+", ".*", expression)


def panel_named(title: str) -> dict[str, Any]:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    (found,) = [panel for panel in panels if panel["title"] == title and panel["type"] != "row"]
    return dict(found)


def query_of(title: str, *, node: str = ".*") -> str:
    """Return the only query of a panel, with `node` as the selection of the variable Node."""
    (target,) = panel_named(title)["targets"]
    return bound(target["expr"].replace("$instance", node))


def shown(ask: Ask, title: str) -> object:
    """Return what a panel shows now.

    That is the number and colour of a stat, or None for "No data". For a timeline, it is the text and colour of each
    row, and for the table of nodes, each node's role.
    """
    panel = panel_named(title)
    field = panel["fieldConfig"]["defaults"]
    found = ask(query_of(title))
    if panel["type"] == "table":
        return {one["metric"]["instance"]: one["metric"]["role"] for one in found}

    if panel["type"] == "stat":
        if not found:
            return None
        (number,) = map(value, found)
        reached = [step for step in field["thresholds"]["steps"] if step["value"] is None or step["value"] <= number]
        return number, reached[-1]["color"]

    rows = {}
    for one in found:
        state = field["mappings"][0]["options"][one["value"][1]]
        rows[_legend(panel, one["metric"])] = (state["text"], state["color"])
    assert len(rows) == len(found), found
    return rows


def _legend(panel: dict[str, Any], labels: dict[str, str]) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda name: labels[name[1]], panel["targets"][0]["legendFormat"])


def wait_shown(ask: Ask, expected: dict[str, object]) -> None:
    """Wait until the panels with these titles all show what is expected."""
    deadline = time.monotonic() + TIMEOUT_S
    while (found := {title: shown(ask, title) for title in expected}) != expected:
        assert time.monotonic() < deadline, {title: one for title, one in found.items() if one != expected[title]}
        time.sleep(POLL_S)
