"""Runs the conformance tests and the ledger campaign in the environment that a seed draws.

    tools/soak environment --seed 7 --commit 41da12d8

The seed repeats the environment, but not the timing. The campaign needs root.
"""

import argparse
import os
import shlex
import subprocess
import sys

from tests.support import environments


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/soak environment", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--commit", help="run the server of this commit, checkout or virtual environment")
    options = parser.parse_args()
    environment = environments.draw(options.seed)
    if options.commit:  # earlier releases refuse the options of these words
        too_new = ("compression", "deferred-acks")
        environment = environments.Environment(tuple(word for word in environment.words if word not in too_new))
    if reason := environment.missing_prerequisite():
        parser.error(reason)
    words = str(environment) + (f",{environments.SERVER}{options.commit}" if options.commit else "")
    command = ["tools/check", "--all", "environment", "tests/conformance"]
    print(f"{environments.VARIABLE}={shlex.quote(words)} {shlex.join(command)}", flush=True)
    return subprocess.call(command, env=os.environ | {environments.VARIABLE: words})


if __name__ == "__main__":
    sys.exit(main())
