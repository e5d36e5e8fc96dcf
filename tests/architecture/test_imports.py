"""Checks which modules may import which, and that no module is unused."""

import importlib.metadata
import re
import subprocess
import sys
import tomllib

import grimp
import pytest

from server.admin.main import COMMANDS
from tests.architecture.checkout import PACKAGES, ROOT, relative, written_modules

ENTRY_POINTS = {
    "server.__main__",
    "server.admin.__main__",
    "server.cli.alive_command",
    "server.nats.embedded.launcher",
    *re.findall(r"from (\S+) import main", (ROOT / "nats_streaming_commands.py").read_text(encoding="utf-8")),
    *(f"server.admin.{target.partition(':')[0]}" for target in COMMANDS.values()),
}


def test_import_linter_contracts_hold() -> None:
    lint = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    done = subprocess.run(
        [sys.executable, "-c", lint, "--no-logo", "--no-cache"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_helpers_are_not_imported_from_test_modules() -> None:
    """Shared helpers belong in tests/support. An import-linter wildcard cannot match a part of a module's name."""
    statement = re.compile(r"\n *(from [\w.]*|(from [\w.]+ )?import (\([\w\s,]*|[\w., ]*))\btest_\w")
    importers = [relative(path) for path in written_modules() if statement.search(path.read_text(encoding="utf-8"))]
    assert importers == ["tests/unit/raft/engine/test_private_names.py"]  # it reruns tests against a broken engine


def test_the_python_client_has_no_import_cycle(monkeypatch: pytest.MonkeyPatch) -> None:
    """The import-linter contracts do not cover the client, which is a separate distribution."""
    monkeypatch.syspath_prepend(ROOT / "clients" / "python")
    graph = grimp.build_graph("stan", cache_dir=None)
    assert "stan.aio.endings" in graph.modules
    assert [
        (module, imported)
        for module in graph.modules
        for imported in graph.find_modules_directly_imported_by(module)
        if graph.chain_exists(imported, module)
    ] == []


def test_leader_lease_checks_are_confined_to_three_modules() -> None:
    """B401."""
    users = {
        path.relative_to(ROOT / "server").as_posix()
        for package in ("broker", "extensions", "node")
        for path in (ROOT / "server" / package).rglob("*.py")
        if re.search(r"\bcheck_lease\b|\.confirm\b|shell\.answer\b", path.read_text(encoding="utf-8"))
    }
    assert users == {"node/leader/shell.py", "node/leader/proposer.py", "node/role/routing.py"}


def test_every_module_is_imported_by_another() -> None:
    """A module that only tests import is dead code."""
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    leaves = {module for module in graph.modules if not graph.find_children(module)}
    unused = {module for module in leaves - set(PACKAGES) if not graph.find_modules_that_directly_import(module)}
    assert unused - ENTRY_POINTS == set()


@pytest.mark.slow
def test_optional_libraries_are_imported_only_when_used() -> None:
    """The SQL and monitoring libraries take a third of a second to import."""
    code = "import sys, server.node.app, server.node.launch, server.cli.serve_command; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    unused = {
        "cryptography.hazmat",
        "httptools",
        "msgpack",
        "nkeys",
        "server.cluster.ft",
        "server.cluster.node",
        "server.monitoring.status.survey",
        "psycopg",
        "pymysql",
        "raft.peers.peers",
        "rich",
        "typer",
        "server.storage.database",
        "server.storage.migrate",
        "store.original",
    }
    assert unused & set(done.stdout.split()) == set()


def test_no_dependency_provides_our_top_level_names() -> None:
    """Our packages have generic names, so a dependency with the same name would shadow them or be shadowed."""
    owners = importlib.metadata.packages_distributions()
    taken = {name: owners[name] for name in PACKAGES if set(owners.get(name, ())) - {"nats-streaming-server"}}
    assert taken == {}


def test_only_asyncio_nats_client_provides_the_nats_package() -> None:
    """nats-py also installs a package named `nats`, so the two libraries would overwrite each other."""
    assert set(importlib.metadata.packages_distributions()["nats"]) == {"asyncio-nats-client"}


@pytest.mark.parametrize(
    "package", ["server", "server.admin", "server.extensions.jetstream", "server.storage", "raft", "store"]
)
def test_map_of_the_code_shows_the_enforced_layers(package: str) -> None:
    configuration = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    contracts = configuration["tool"]["importlinter"]["contracts"]
    (layers,) = (one["layers"] for one in contracts if one.get("containers") == [package])
    heading = f"## `{package.replace('.', '/')}/`\n\n```text\n"
    _, _, section = (ROOT / "internals/design/map.md").read_text(encoding="utf-8").partition(heading)
    lines = section.partition("\n```")[0].splitlines()
    assert [line.split(", ") for line in lines] == [layer.split(" | ") for layer in layers]
