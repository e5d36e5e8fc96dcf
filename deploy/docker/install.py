"""Installs this project's packages and commands into the current Python environment. The Dockerfiles run this script.

It is equivalent to `pip install .`, but needs no tools for building a wheel, and omits the spare NATS library.
"""

# ruff: noqa: INP001  this file is a script, not part of a package

import compileall
import runpy
import shutil
import sys
import sysconfig
import tomllib
from pathlib import Path

# Platforms inject tracing agents as a `sitecustomize` module on PYTHONPATH, which loads its own versions of the
# server's libraries (O1089). -S postpones the search for that module. -E would prevent it too, but would also disable
# the user's other variables, such as PYTHONUNBUFFERED. With -P, the search path begins with PYTHONPATH's entries.
COMMAND = """#!{python} -SP
import os
import site
import sys

if sys.flags.no_site:
    python_path = os.environ.get("PYTHONPATH")
    count = len(python_path.split(os.pathsep)) if python_path else 0
    inherited = sys.path[:count]
    del sys.path[:count]
    site.main()
    sys.path += inherited

from {module} import {function}

sys.exit({function}())
"""


def command_text(python: str, name: str, entry: str) -> str:
    """Return the script of the command `name`, whose entry point has the form `module:function`."""
    module, _, function = entry.partition(":")
    shebang, _, body = COMMAND.format(python=python, module=module, function=function).partition("\n")
    # BusyBox's pidof and killall recognise a script with a long name by the last path component of the interpreter's
    # first argument. That argument holds the options, so it ends with an -X option, which Python ignores.
    return f"{shebang}Xcommand=/{name}\n{body}"


def make_readable(tree: Path) -> None:
    """Let every user read a file or directory tree. Copies have the checkout's modes, which depend on its umask."""
    for path in (tree, *tree.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)


def main() -> int:
    """Install from the working directory and return the exit status."""
    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))
    library, commands = (Path(sysconfig.get_path(kind)) for kind in ("purelib", "scripts"))
    c_modules = runpy.run_path("tools/c_modules.py")
    try:
        c_modules["build_in_place"](Path.cwd())
    except c_modules["CompileError"] as error:
        print(c_modules["warning"](error), file=sys.stderr)
    for name in project["tool"]["hatch"]["build"]["targets"]["wheel"]["only-include"]:
        is_package = Path(name).is_dir()
        (shutil.copytree if is_package else shutil.copy)(name, library / name)
        make_readable(library / name)  # before compiling, because bytecode gets the mode of its source
        # The directory is read-only at run time, and startup takes twice as long without cached bytecode.
        if not (compileall.compile_dir if is_package else compileall.compile_file)(library / name, quiet=1):
            return 1
    pages = library / "server" / "admin" / "pages"  # for `stan-admin manual`
    shutil.copytree("docs", pages / "docs")
    shutil.copy("CHANGELOG.md", pages)
    make_readable(pages)
    names = runpy.run_path(str(library / "server" / "version.py"))
    (library / "server" / names["COMMIT_FILE"]).write_text(names["checked_out"](Path()), encoding="utf-8")
    for name, entry in project["project"]["scripts"].items():
        command = commands / name
        command.write_text(command_text(sys.executable, name, entry), encoding="utf-8")
        command.chmod(0o755)
    return 0


if __name__ == "__main__":
    sys.exit(main())
