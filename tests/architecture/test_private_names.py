"""The source uses no private name of the standard library, and only the documented ones of other libraries."""

import ast
import inspect
import pkgutil
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

import pytest

from tests.architecture.checkout import PACKAGES, ROOT, files

SOURCES = (*PACKAGES, "clients/python/stan")
OUR_OWN = {("clients/python/stan/aio/subscription.py", "_is_rejected")}
ADAPTERS = ("raft/engine/", "server/nats/dial.py", "clients/python/stan/aio/")
"""The only places that may use the private names in internals/design/libraries.md."""


def test_noqa_hides_only_documented_private_names() -> None:
    options = ("--preview", "--ignore-noqa", "--select=SLF001,PLC2701", "--output-format=concise", "--exit-zero")
    report = subprocess.check_output([sys.executable, "-m", "ruff", "check", *options, *SOURCES], cwd=ROOT, text=True)
    found = set(re.findall(r"^([^:\n]+):.*?`(\w+)`", report, re.MULTILINE))
    page = (ROOT / "internals/design/libraries.md").read_text(encoding="utf-8")
    assert {(file, name) for file, name in found if not (file.startswith(ADAPTERS) and f"`{name}`" in page)} == OUR_OWN


def private_names(text: str) -> set[str]:
    """Return the private methods and attributes that the source of a class defines or uses."""
    return set(re.findall(r"(?:def |self\.|cls\.|super\(\)\.|^    )(_[A-Za-z]\w*)", text, re.MULTILINE))


def standard_imports(tree: ast.Module) -> dict[str, str]:
    """Map the names that a module imports from the standard library to their full names."""
    found = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            found |= {name.asname or name.name: name.name for name in node.names}
        elif isinstance(node, ast.ImportFrom) and not node.level:
            found |= {name.asname or name.name: f"{node.module}.{name.name}" for name in node.names}
    return {name: full for name, full in found.items() if full.split(".")[0] in sys.stdlib_module_names}


def inherited_private_names(sources: Iterable[str]) -> set[str]:
    """Return the private names that classes share with their standard ancestors, which the linter cannot see."""
    used, bases, standard = [], {}, {}
    for source in sources:
        tree = ast.parse(source)
        imports = standard_imports(tree)
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef) and node.bases:
                used.append((node.name, private_names(ast.unparse(node))))
                for base in node.bases:
                    name = ast.unparse(base).partition("[")[0]
                    known = next((one for one in imports if f"{name}.".startswith(f"{one}.")), None)
                    name = imports[known] + name.removeprefix(known) if known else name.rpartition(".")[2]
                    bases.setdefault(node.name, set()).add(name)

    def of_ancestors(name: str) -> Iterator[str]:
        if "." in name and name not in standard:
            standard[name] = set()
            for ancestor in getattr(pkgutil.resolve_name(name), "__mro__", ()):
                with suppress(TypeError, OSError):  # it is written in C
                    standard[name] |= private_names(inspect.getsource(ancestor))
                standard[name] |= vars(ancestor).keys()
        yield from standard.get(name, ())
        for base in bases.get(name, set()) - {name}:
            yield from of_ancestors(base)

    return {f"{owner}.{name}" for owner, names in used if names for name in names & set(of_ancestors(owner))}


@pytest.mark.slow
def test_no_class_uses_a_private_name_of_a_standard_ancestor() -> None:
    example = """
from asyncio import SelectorEventLoop
class ExampleLoop(SelectorEventLoop):
    def _run_once(self): self._our_own()
class ExampleChild(ExampleLoop):
    def count(self): return len(self._ready)
"""
    sources = [path.read_text(encoding="utf-8") for path in files(*SOURCES, suffix=".py")]
    with_subclasses = [source for source in sources if re.search(r"class \w+\(", source)]
    assert inherited_private_names([example, *with_subclasses]) == {"ExampleLoop._run_once", "ExampleChild._ready"}
