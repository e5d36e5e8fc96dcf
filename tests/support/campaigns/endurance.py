"""Runs one installed cluster for a long time, under real clients, faults and an operator's commands. It needs root.

    tools/soak endurance --minutes 60 --seed 1

The seed repeats the events, but not their timing. Every run keeps its logs and samples. A failed one also keeps the
nodes' data and what the clients observed.
"""

import argparse
import math
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.support import environments
from tests.support.clients.builds import ToolMissingError
from tests.support.endurance.applications import build_programs
from tests.support.endurance.run import Endurance, EnduranceError
from tests.support.servers.installations import InstallationError, install
from tests.support.servers.releases import NEWEST

WORDS: Final = ("overlayfs", "cpu-limit", "compression")
"""The words of TEST_ENVIRONMENT that apply. The run has its own memory limit, volumes, network and channels."""


def selected_environment() -> environments.Environment:
    """Return the environment that the variable selects. Raises ValueError if the run cannot provide it."""
    environment = environments.selected()
    for word in environment.words:
        if word not in WORDS:
            allowed = ", ".join(WORDS)
            raise ValueError(
                f"{environments.VARIABLE}: the endurance run does not support {word!r}, allowed: {allowed}"
            )
    return environment


def endure(options: argparse.Namespace, environment: environments.Environment, scratch: Path) -> None:
    commit, seed = options.commit, options.seed
    programs = build_programs()
    print(f"Seed {seed}: installing {commit or f'{NEWEST} and the checkout'}", flush=True)
    tested = install(scratch / "tested", commit)
    former = tested if commit else install(scratch / "former", NEWEST)
    directory = Path(tempfile.mkdtemp(prefix=f"endurance-{seed}-"))
    with Endurance(former, tested, directory, seed, environment) as endurance:
        endurance.say(f"the environment is {str(environment) or 'the default'}")
        endurance.say(f"the logs are in {directory}")
        try:
            endurance.run(programs, options.minutes, options.cycles)
        except BaseException as error:
            endurance.say(f"FAILED: {error if isinstance(error, EnduranceError) else repr(error)}")
            endurance.keep_data()
            endurance.say(f"the logs, data and samples are kept in {directory}")
            raise
        endurance.say("passed")
    for file in directory.glob("*.events"):
        file.unlink()


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/soak endurance", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=60.0, help="start no cycle after this time (default: 60)")
    parser.add_argument("--cycles", type=int, default=1, help="but run at least this many cycles (default: 1)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--commit", help=f"run this commit alone, instead of upgrading from {NEWEST} to the checkout")
    options = parser.parse_args()
    if not 0 <= options.minutes < math.inf:
        parser.error(f"--minutes: must be at least 0, got {options.minutes:g}")
    if options.cycles < 1:
        parser.error(f"--cycles: must be at least 1, got {options.cycles}")
    try:
        environment = selected_environment()
    except ValueError as error:
        parser.error(str(error))
    if reason := environment.missing_prerequisite():
        parser.error(reason)
    if not shutil.which("fincore"):
        parser.error("the run needs fincore, which is part of util-linux")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)  # so that the volumes are thawed and unmounted
    try:
        with tempfile.TemporaryDirectory() as scratch:
            endure(options, environment, Path(scratch))
    except (InstallationError, ToolMissingError) as error:
        parser.error(str(error))
    except EnduranceError:
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
