"""Compiles each `_name.c` in the packages into an extension module for the running interpreter.

tools/compile, the wheel's build hook and the image's installer share this code. It needs only the standard library, a C
compiler and the Python headers. The environment variables CC, CFLAGS and LDFLAGS have their usual meaning.
"""

import os
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
PACKAGES: Final = ("server", "raft", "store")

# Without -Werror here, a call to a function that this Python version lacks would compile, and fail only on import.
FLAGS: Final = ("-shared", "-fPIC", "-O2", "-DNDEBUG", "-fwrapv", "-Werror=implicit-function-declaration")

_record: Final = runpy.run_path(str(ROOT / "store" / "build_record.py"))


class CompileError(Exception):
    """The modules cannot be built. The message says why."""


class NoCompilerError(CompileError):
    """This machine lacks a compiler or the Python headers."""


def warning(error: CompileError) -> str:
    """Return the text that tells the user about a failed build and its consequence."""
    return f"WARNING: the server will run its slower Python inner loop, because the C modules were not built: {error}"


def sources(root: Path) -> list[str]:
    """Return the relative paths of the C sources and their headers."""
    paths = (path for package in PACKAGES for path in (root / package).rglob("*.[ch]"))
    return sorted(path.relative_to(root).as_posix() for path in paths)


def build(root: Path, target: Path) -> list[str]:
    """Compile the sources under `root` into the same directories under `target`, and return the new files' paths.

    The paths are relative. The last one is the build record, without which the server ignores the modules.
    """
    command = _command()
    names = sources(root)
    record = _record["describe"](root, names)  # before compiling, so that a concurrent edit makes the build stale
    modules = {name: name.removesuffix(".c") + _record["SUFFIX"] for name in names if name.endswith(".c")}
    for source, module in modules.items():
        (target / module).parent.mkdir(parents=True, exist_ok=True)
        words = [*command, source, "-o", str(target.absolute() / module), *_words("LDFLAGS")]
        try:
            done = subprocess.run(words, cwd=root, capture_output=True, text=True, errors="replace", check=False)
        except OSError as error:
            raise CompileError(f"cannot run {words[0]}: {error}") from error
        if done.returncode:
            raise CompileError(f"{shlex.join(words)} failed:\n{done.stdout}{done.stderr}".rstrip())
    (target / _record["RECORD"]).parent.mkdir(exist_ok=True)
    (target / _record["RECORD"]).write_text(record, encoding="utf-8")
    return [*modules.values(), _record["RECORD"]]


def build_in_place(root: Path) -> None:
    """Put the compiled modules beside their sources, unless they are up to date.

    Each file is replaced by a rename, so running servers and concurrent builds are not disturbed.
    """
    if _record["is_current"](root, sources(root)):
        return
    try:
        (root / _record["RECORD"]).unlink(missing_ok=True)
        with tempfile.TemporaryDirectory(prefix=".compiling-", dir=root) as scratch:
            for name in build(root, Path(scratch)):
                Path(scratch, name).replace(root / name)
    except OSError as error:
        raise CompileError(str(error)) from error


def _command() -> list[str]:
    if sys.platform == "win32":
        raise NoCompilerError("compiling is not supported on Windows")
    candidates = [_words("CC")] if _words("CC") else [["cc"], ["gcc"], ["clang"]]
    compiler = next((words for words in candidates if shutil.which(words[0])), None)
    if compiler is None:
        tried = ", ".join(words[0] for words in candidates)
        raise NoCompilerError(f"no C compiler was found (tried {tried}); on Debian, install gcc and libc6-dev")
    headers, platform_headers = sysconfig.get_path("include"), sysconfig.get_path("platinclude")
    if not Path(headers, "Python.h").exists():
        raise NoCompilerError(f"Python.h is not in {headers}; on Debian, install python3-dev")
    linking = ["-undefined", "dynamic_lookup"] if sys.platform == "darwin" else []
    return [*compiler, *FLAGS, *linking, f"-I{headers}", f"-I{platform_headers}", *_words("CFLAGS")]


def _words(variable: str) -> list[str]:
    return shlex.split(os.environ.get(variable, ""))


if __name__ == "__main__":
    try:
        build_in_place(ROOT)
    except CompileError as error:
        print(warning(error), file=sys.stderr)
        sys.exit(2 if isinstance(error, NoCompilerError) else 1)
