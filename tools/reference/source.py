"""Extracts the string literals from the source."""

import ast
from functools import cache
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[2]


@cache
def texts_in(directory: str) -> tuple[str, ...]:
    """Return every string literal under a directory of the checkout. An f-string is split at its placeholders."""
    return tuple(
        node.value
        for path in sorted((_ROOT / directory).rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )
