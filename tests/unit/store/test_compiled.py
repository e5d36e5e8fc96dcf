"""tools/compile and the import of its results, in a checkout whose inner loop is two tiny modules."""

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from store.build_record import RECORD, SUFFIX

pytestmark = pytest.mark.skipif(not shutil.which("gcc"), reason="gcc is not installed")

ROOT = Path(__file__).parents[3]
COPIED = (
    "tools/compile",
    "tools/c_modules.py",
    "store/build_record.py",
    "store/compiled.py",
    "server/runtime/logs/_crash.c",
)
WRITTEN = {
    "store/__init__.py": "",
    "store/loop/__init__.py": "from store.compiled import prefer_compiled\nprefer_compiled(__path__)\n",
    "store/loop/first.py": "def divide(number):\n    return 10 // number\n",
    "store/loop/first.pxd": "cpdef long divide(long number)\n",
    "store/loop/second.py": "",
    "store/loop/second.pxd": "",
}
DIVIDE = """
import sys, traceback
from store.loop import first
try:
    print(type(first.__loader__).__name__, first.divide(int(sys.argv[1])))
except ZeroDivisionError:
    traceback.print_exc()
"""
VARIABLES = os.environ | {"CFLAGS": "-O0", "STAN_PURE_PYTHON": "0", "PYTHONDONTWRITEBYTECODE": "1"}
WARNING = "WARNING: the server will run its slower Python inner loop, because the C modules were not built: "


def start_compiling(checkout: Path, python: str | Path = sys.executable, **variables: str) -> subprocess.Popen[str]:
    command = [checkout / "tools/compile", python]
    return subprocess.Popen(command, env=VARIABLES | variables, stderr=subprocess.PIPE, text=True)


def finish(process: subprocess.Popen[str]) -> tuple[int, str]:
    _, output = process.communicate()
    return process.returncode, output


def divide(checkout: Path, number: int) -> str:
    """Return how the first module runs and its result, or else the traceback as the log would show it."""
    variables = VARIABLES | {"PYTHONPATH": str(checkout)}
    command = [sys.executable, "-Pc", DIVIDE, str(number)]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    return (done.stdout + done.stderr).strip()


def edit(checkout: Path) -> None:
    source = checkout / "store/loop/first.py"
    source.write_text(source.read_text().replace("10", "20"))


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("built")
    for name in (*COPIED, *WRITTEN):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
    for name in COPIED:
        shutil.copy(ROOT / name, directory / name)
    for name, text in WRITTEN.items():
        (directory / name).write_text(text)
    status, output = finish(start_compiling(directory))
    assert status == 0, output
    return directory


@pytest.fixture
def checkout(built: Path, tmp_path: Path) -> Path:
    return shutil.copytree(built, tmp_path / "checkout")


@pytest.mark.spec("O1410")
@pytest.mark.full
def test_edited_module_runs_interpreted_until_it_is_compiled_again(checkout: Path) -> None:
    """Two builds that start together share one compilation."""
    assert divide(checkout, 2) == "ExtensionFileLoader 5"
    edit(checkout)
    assert divide(checkout, 2) == "SourceFileLoader 10"

    builds = [start_compiling(checkout), start_compiling(checkout)]
    silent, announced = sorted(map(finish, builds))
    assert silent == (0, "")
    assert announced == (0, "Compiling the server's inner loop (3 modules), which takes a few seconds.\n")
    assert divide(checkout, 2) == "ExtensionFileLoader 10"


@pytest.mark.spec("O1410")
@pytest.mark.full
def test_module_that_is_no_longer_compiled_does_not_hide_its_source(checkout: Path) -> None:
    (checkout / "store/loop/first.pxd").unlink()
    edit(checkout)
    assert finish(start_compiling(checkout))[0] == 0
    assert divide(checkout, 2) == "SourceFileLoader 10"


def test_traceback_of_a_compiled_module_names_the_line_of_its_source(checkout: Path) -> None:
    traceback = divide(checkout, 0)
    assert 'File "store/loop/first.py", line 2, in store.loop.first.divide' in traceback


def test_modules_that_cannot_be_loaded_are_not_used(checkout: Path) -> None:
    for module in checkout.rglob(f"*{SUFFIX}"):
        module.write_text("for another system")
    assert divide(checkout, 2) == "SourceFileLoader 5"


@pytest.mark.spec("O1410")
@pytest.mark.parametrize(
    ("compiler", "expected_status", "reason"),
    [
        ("false", 1, "false exited with status 1; install a working C compiler"),
        ("no-such-compiler", 2, "no C compiler was found"),
        ("sh -c 'kill -9 $$'", 1, "was killed; compiling needs about 250 MiB"),
    ],
)
def test_build_without_a_working_compiler_warns(checkout: Path, compiler: str, expected_status: int, reason: str):
    edit(checkout)
    status, output = finish(start_compiling(checkout, CC=compiler))
    assert status == expected_status
    assert reason in output.partition(WARNING)[2]
    assert divide(checkout, 2) == "SourceFileLoader 10"


@pytest.mark.spec("O1410")
def test_build_without_cython_warns(checkout: Path, tmp_path: Path) -> None:
    edit(checkout)
    venv.create(tmp_path / "bare", symlinks=True)
    status, output = finish(start_compiling(checkout, tmp_path / "bare/bin/python"))
    assert status == 2
    assert f"{WARNING}Cython is not installed" in output
    assert divide(checkout, 2) == "SourceFileLoader 10"


def test_error_in_one_module_leaves_all_of_them_interpreted(checkout: Path) -> None:
    (checkout / "store/loop/second.pxd").write_text("cdef no_such_type name\n")
    status, output = finish(start_compiling(checkout))
    assert status == 1
    assert "no_such_type" in output.partition(WARNING)[2]
    assert not (checkout / RECORD).exists()
    assert divide(checkout, 2) == "SourceFileLoader 5"
