"""The server looks for files with stan_common.file_checks, because the methods of `Path` hide errors."""

import ast

from tests.architecture.checkout import package_modules, relative

CHECKS = ("exists", "is_dir", "is_file", "is_symlink")
SEARCHES = ("glob", "rglob")

EXEMPT = ("server/version.py", "store/build_record.py")
"""The build loads these by their paths. They read no data of users."""


def hides_errors(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr=name), args=[], keywords=[]) if name in CHECKS:
            return True
        case ast.Attribute(value=ast.Name(id="Path"), attr=name) if name in CHECKS:
            return True
        case ast.Attribute(value=owner, attr=name) if name in SEARCHES:
            return ast.unparse(owner) != "glob"
    return False


def test_no_module_uses_a_method_of_path_that_hides_errors() -> None:
    texts = {relative(path): path.read_text(encoding="utf-8") for path in package_modules()}
    uses = [
        f"{name}:{node.lineno}"
        for name, text in texts.items()
        if name not in EXEMPT and any(f".{method}" in text for method in (*CHECKS, *SEARCHES))
        for node in ast.walk(ast.parse(text))
        if hides_errors(node)
    ]
    assert uses == []
