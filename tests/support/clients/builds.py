"""Installs or builds the programs of tests/integration/clients and other C code in a cache outside the repository.

The cache directory is named after a hash of all inputs, so a changed source gets a new directory. A missing tool raises
ToolMissingError, so that the test can skip. A tool that is installed but fails is an error.
"""

import fcntl
import hashlib
import importlib.util
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

CLIENTS = Path(__file__).resolve().parents[2] / "integration" / "clients"
EXAMPLES = CLIENTS.parents[2] / "examples"
STAN_CLIENT = CLIENTS.parents[2] / "clients" / "python"
PYTHON_LIBRARY = "asyncio-nats-streaming==0.4.0"
NATS_LIBRARY = "nats-py==2.17.0"
OLD_REQUIREMENTS = (PYTHON_LIBRARY, "asyncio-nats-client==0.11.5", "protobuf==3.20.3")
NEW_REQUIREMENTS = (NATS_LIBRARY, "protobuf==5.29.5")
FASTSTAN_REQUIREMENTS = (
    "faststan==0.20.0",
    "loguru==0.5.3",
    "pydantic==1.9.2",
    "returns==0.14.0",
    "typing_extensions==3.10.0.2",
)
C_HEADERS = Path("/usr/include/nats")
GO_LIBRARIES = Path("/usr/share/gocode")
STAN_GO_MODULE = "module client\n\ngo 1.19\n\nrequire github.com/nats-io/stan.go v0.10.4\n"
BUILD_TIMEOUT_S = 300
CACHE_VARIABLE = "STREAMING_TEST_CACHE"
"""The environment variable that names the cache directory. The default is a per-user temporary directory."""


class ToolMissingError(Exception):
    """A program or library that the build needs is not installed. `tool` is its name."""

    def __init__(self, tool: str) -> None:
        super().__init__(f"{tool} is not installed")
        self.tool = tool


@dataclass(frozen=True, slots=True)
class ClientProgram:
    """The command line of a client program, and the additional environment variables that it needs."""

    command: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=dict)


def python_client() -> ClientProgram:
    """Install asyncio-nats-streaming without dependencies, and return the test client that uses it."""
    if importlib.util.find_spec("pip") is None:
        raise ToolMissingError("pip")

    def build(target: Path) -> None:
        _run([sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", str(target), PYTHON_LIBRARY])

    library = _cached("python", PYTHON_LIBRARY.encode() + sys.version.encode(), build)
    return ClientProgram(
        (sys.executable, str(CLIENTS / "python_client.py")),
        {"PYTHONPATH": str(library), "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"},
    )


def stan_client() -> ClientProgram:
    """Return the test client that uses clients/python. Its nats-py is installed apart, to avoid an import clash."""
    if importlib.util.find_spec("pip") is None:
        raise ToolMissingError("pip")

    def build(target: Path) -> None:
        _run([sys.executable, "-m", "pip", "install", "-q", "--target", str(target), NATS_LIBRARY])

    library = _cached("stan-client", NATS_LIBRARY.encode() + sys.version.encode(), build)
    paths = os.pathsep.join(map(str, (library, STAN_CLIENT)))
    return ClientProgram((sys.executable, str(CLIENTS / "python_client.py")), {"PYTHONPATH": paths})


def installed_stan_client(python: str) -> str:
    """Return the path of a virtual environment's interpreter, with the Python client's wheel and pytest installed."""
    sources = sorted(path for path in STAN_CLIENT.glob("stan/**/*") if path.suffix in (".py", ".pyi"))
    content = b"".join(path.read_bytes() for path in (STAN_CLIENT / "pyproject.toml", *sources))

    def build(target: Path) -> None:
        _run(["env", f"--chdir={STAN_CLIENT}", sys.executable, "-m", "hatchling", "build", "-twheel", f"-d{target}"])
        _run([python, "-m", "venv", "--without-pip", str(target / "venv")])
        packages = ("pytest", *map(str, target.glob("*.whl")))
        _run([python, "-m", "pip", "--python", str(target / "venv"), "install", "-q", "--no-compile", *packages])

    return str(_cached("stan-client-installed", python.encode() + content, build) / "venv/bin/python")


def python_39_client(*, is_old: bool) -> ClientProgram:
    """Return a Python 3.9 with faststan, and with either asyncio-nats-streaming or the client in clients/python."""
    found = sorted(Path.home().glob(".pyenv/versions/3.9.*/bin/python"))
    python = str(found[-1]) if found else _tool("python3.9")
    requirements = (*(OLD_REQUIREMENTS if is_old else NEW_REQUIREMENTS), *FASTSTAN_REQUIREMENTS)

    def build(target: Path) -> None:
        _run(
            [python, "-m", "pip", "install", "-q", "--no-deps", "--no-compile", "--target", str(target), *requirements]
        )

    library = _cached("python39-old" if is_old else "python39-new", " ".join(requirements).encode(), build)
    paths = (library,) if is_old else (library, STAN_CLIENT)
    return ClientProgram((python,), {"PYTHONPATH": os.pathsep.join(map(str, paths))})


def jetstream_example(language: str) -> ClientProgram:
    """Return the program of examples/jetstream in Python, Go or Node.js, with its NATS library installed."""
    folder = EXAMPLES / "jetstream"
    if language == "go":
        return _go_program(folder / "durable.go")
    if language == "python":
        return ClientProgram((sys.executable, str(folder / "durable.py")), stan_client().environment)
    node, npm = _tool("node"), _tool("npm")
    manifest = folder / "package.json"

    def build(target: Path) -> None:
        shutil.copy(manifest, target)
        _run([npm, "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", str(target)])

    modules = _cached("jetstream", manifest.read_bytes(), build) / "node_modules"
    return ClientProgram((node, str(folder / "durable.js")), {"NODE_PATH": str(modules)})


def _go_program(source: Path) -> ClientProgram:
    """Build a Go program with Debian's nats.go, which needs no network."""
    go = _tool("go")
    if not (GO_LIBRARIES / "src/github.com/nats-io/nats.go").exists():
        raise ToolMissingError("golang-github-nats-io-go-nats-dev")

    def build(target: Path) -> None:
        settings = ["GO111MODULE=off", f"GOPATH={GO_LIBRARIES}", f"GOCACHE={target / 'cache'}"]
        _run(["env", *settings, go, "build", "-o", str(target / source.stem), str(source)])

    return ClientProgram((str(_cached("go", source.read_bytes(), build) / source.stem),))


def stan_go_program(source: Path) -> ClientProgram:
    """Build a Go program with stan.go, which Go downloads as a module, or finds in GOPATH with GO111MODULE=off."""
    go = _tool("go")

    def build(target: Path) -> None:
        shutil.copy(source, target)
        (target / "go.mod").write_text(STAN_GO_MODULE)
        _run(["env", f"--chdir={target}", "GOFLAGS=-mod=mod", go, "build", "-o", source.stem, source.name])

    return ClientProgram((str(_cached("stan-go", STAN_GO_MODULE.encode() + source.read_bytes(), build) / source.stem),))


def node_client() -> ClientProgram:
    """Install node-nats-streaming from its lock file, and return the test client that uses it."""
    node, npm = _tool("node"), _tool("npm")
    names = ("package.json", "package-lock.json", "client.js")

    def build(target: Path) -> None:
        for name in names:
            shutil.copy(CLIENTS / "node" / name, target / name)
        _run([npm, "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", str(target)])

    folder = _cached("node", b"".join((CLIENTS / "node" / name).read_bytes() for name in names), build)
    return ClientProgram((node, str(folder / "client.js")))


def c_client() -> ClientProgram:
    """Compile the C test client against Debian's libnats, which includes streaming support."""
    compiler = _tool("gcc")
    if not (C_HEADERS / "nats.h").exists():
        raise ToolMissingError("libnats-dev")
    source = CLIENTS / "c" / "client.c"
    return ClientProgram((str(_compiled(compiler, (source,), source.read_bytes()) / "client"),))


def _compiled(compiler: str, sources: Sequence[Path], content: bytes) -> Path:
    """Return the directory with a compiled program for each of `sources`. `content` identifies the build inputs."""

    def build(target: Path) -> None:
        flags = ["-O1", "-Wall", "-Wextra", "-Werror", "-DNATS_HAS_STREAMING", f"-I{C_HEADERS}"]
        for source in sources:
            _run([compiler, *flags, str(source), "-o", str(target / source.stem), "-lnats", "-lpthread"])

    return _cached("c", content, build)


def shared_library(source: Path) -> Path:
    """Build a library for LD_PRELOAD from one C file."""
    compiler = _tool("gcc")
    name = f"{source.stem}.so"

    def build(target: Path) -> None:
        flags = ["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
        _run([compiler, *flags, str(source), "-o", str(target / name), "-ldl"])

    return _cached(source.stem, source.read_bytes(), build) / name


PROGRAMS: dict[str, Callable[[], ClientProgram]] = {
    "python": python_client,
    "stan-client": stan_client,
    "node": node_client,
    "c": c_client,
}
"""The function that builds each library's test client, by the library's short name."""


def example(language: str, task: str) -> ClientProgram:
    """Return a program of examples/, with the same library that the client tests use."""
    folder = EXAMPLES / language
    client = stan_client() if language == "python" else PROGRAMS[language]()
    if language == "python":
        return ClientProgram((sys.executable, str(folder / f"{task}.py")), client.environment)
    if language == "node":
        modules = Path(client.command[1]).parent / "node_modules"
        return ClientProgram((client.command[0], str(folder / f"{task}.js")), {"NODE_PATH": str(modules)})
    sources = sorted(folder.glob("*.c"))
    content = b"".join(file.read_bytes() for file in (folder / "streaming.h", *sources))
    return ClientProgram((str(_compiled(_tool("gcc"), sources, content) / task),))


def _tool(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise ToolMissingError(name)
    return path


def _cached(name: str, content: bytes, build: Callable[[Path], None]) -> Path:
    """Return the directory built from `content`. It is built once, even if several test processes request it."""
    default = f"/tmp/streaming-test-clients-{os.getuid()}"  # not TMPDIR, which tools/check removes
    cache = Path(os.environ.get(CACHE_VARIABLE, default))
    cache.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder = cache / f"{name}-{hashlib.sha256(content).hexdigest()[:16]}"
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            unfinished = Path(tempfile.mkdtemp(dir=cache, prefix=f"{name}-unfinished-"))
            try:
                build(unfinished)
                unfinished.rename(folder)
            except BaseException:
                shutil.rmtree(unfinished, ignore_errors=True)
                raise
    return folder


def _run(command: list[str]) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} ended with {done.returncode}\n{done.stdout}\n{done.stderr}")
