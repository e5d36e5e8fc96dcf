"""Compares this server with the real original, in random migrations and in transcripts of random client sessions.

    TEST_ORIGINAL_SERVER=PATH tools/soak original --rounds 200 --seed 1 [--only KIND]

With `--seed S`, round k uses the seed S + k - 1. The script prints one line per round. A failed round keeps its logs,
its data and its timeline or transcript, and prints the command that repeats it. The exit status is 1 if any failed.
"""

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.network.raw_nats import NoRespondersError
from tests.support.original.rounds import recordings
from tests.support.original.rounds.clients import Memory
from tests.support.original.rounds.plan import TOPOLOGIES, check_steps, choose_setup, choose_steps
from tests.support.original.rounds.site import VARIABLE, Site, ViolationError
from tests.support.original.rounds.steps import Round
from tests.support.transcripts import rounds as transcripts

SHOWN_LINES = 12
SHOWN_COLUMNS = 500


async def play(one: Round, steps: Sequence[str]) -> None:
    site = one.site
    try:
        await one.begin(recordings.unpack("snapshot", site)[0] if site.setup.topology == "snapshot" else Memory())
        await one.run(steps)
    finally:
        await one.close()


def migration_round(options: argparse.Namespace, seed: int) -> str:
    """Run a round, print its result, and return `passed` or `failed`."""
    setup = choose_setup(seed, options.topology)
    steps, started, problem = options.steps or choose_steps(seed, setup), time.monotonic(), ""
    with tempfile.TemporaryDirectory(prefix="original-") as directory:
        one = Round(Site(setup, Path(directory)), seed)
        try:
            with one.site:
                asyncio.run(play(one, steps))
        except (ViolationError, NoRespondersError) as error:
            problem = str(error)
        except Exception:  # noqa: BLE001  a request without a reply fails the round, not the run
            problem = "".join(traceback.format_exc().splitlines(keepends=True)[-SHOWN_LINES:])
        verdict = "failed" if problem else "passed"
        lines = [f"seed {seed} {setup}: {', '.join(steps)}: {time.monotonic() - started:.0f} s, {verdict}"]
        if problem:
            Path(directory, "timeline.log").write_text("\n".join([*one.timeline, problem, ""]))
            kept = tempfile.mkdtemp(prefix=f"original-{seed}-", dir=options.keep_on_failure)
            shutil.copytree(directory, kept, dirs_exist_ok=True)
            done = [line for line in one.timeline if not line.startswith(" ")]
            words = f"--rounds 1 --seed {seed} --topology {setup.topology} --steps {','.join(done or steps)}"
            lines += [f"in step {len(done)}, {''.join(done[-1:])}:", *problem.splitlines()[:SHOWN_LINES]]
            lines += [f"kept {kept}; to reproduce: tools/soak original {words}"]
    print("\n  ".join(lines), flush=True)
    return verdict


def transcript_round(options: argparse.Namespace, seed: int) -> str:
    """Run a round, print its result, and return `passed` or `failed`."""
    with tempfile.TemporaryDirectory(prefix="transcript-") as name:
        directory, transcript = Path(name), None
        try:
            transcript = asyncio.run(transcripts.record(seed, directory))
            asyncio.run(transcripts.replay(transcript, directory))
        except ViolationError as error:
            lines = [line[:SHOWN_COLUMNS] for line in str(error).splitlines()[:SHOWN_LINES]]
        except Exception:  # noqa: BLE001  a request without a reply fails the round, not the run
            lines = traceback.format_exc().splitlines()[-SHOWN_LINES:]
        else:
            print(f"seed {seed} transcript ({transcript.setup}): {len(transcript.steps)} steps, passed", flush=True)
            return "passed"
        if transcript:
            transcripts.save(transcript, directory / "transcript.json.xz")
        kept = tempfile.mkdtemp(prefix=f"transcript-{seed}-", dir=options.keep_on_failure)
        shutil.copytree(directory, kept, dirs_exist_ok=True)
    lines += [f"kept {kept}; to reproduce: tools/soak original --only transcripts --rounds 1 --seed {seed}"]
    setup = transcript.setup if transcript else "while recording"
    print("\n  ".join([f"seed {seed} transcript ({setup}): failed", *lines]), flush=True)
    return "failed"


KINDS = {"migrations": migration_round, "transcripts": transcript_round}


def replace_recordings(kinds: Sequence[str]) -> None:
    if "migrations" in kinds:
        for name in recordings.SETUPS:
            asyncio.run(recordings.record(name))
    if "transcripts" in kinds:
        for seed, path in transcripts.RECORDINGS.items():
            with tempfile.TemporaryDirectory(prefix="transcript-") as directory:
                transcripts.save(asyncio.run(transcripts.record(seed, Path(directory))), path)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the rounds and return the exit status."""
    parser = argparse.ArgumentParser(prog="tools/soak original", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=20, help="rounds of each kind")
    parser.add_argument("--only", choices=KINDS, help="run one kind; --topology and --steps imply migrations")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round, incremented for each round")
    parser.add_argument("--jobs", type=int, default=2 * len(os.sched_getaffinity(0)), help="rounds that run at once")
    parser.add_argument("--topology", choices=TOPOLOGIES, help="use this topology in every round")
    parser.add_argument("--steps", type=lambda text: text.split(","), help="use these steps, such as switch,export")
    parser.add_argument("--keep-on-failure", type=Path, default=Path(tempfile.gettempdir()), metavar="DIR")
    parser.add_argument("--record", action="store_true", help="replace the recordings instead, in about five minutes")
    options = parser.parse_args(arguments)
    seeds = range(options.seed, options.seed + options.rounds)
    if options.topology or options.steps:
        if options.only == "transcripts":
            parser.error("--only transcripts: --topology and --steps apply only to migrations")
        options.only = "migrations"
    kinds = [options.only] if options.only else list(KINDS)
    for name in ("rounds", "jobs"):
        if getattr(options, name) < 1:
            parser.error(f"--{name}: at least 1 is required, got {getattr(options, name)}")
    if not options.keep_on_failure.is_dir():
        parser.error(f"--keep-on-failure: {str(options.keep_on_failure)!r} is not a directory")
    try:
        for seed in seeds:
            check_steps(choose_setup(seed, options.topology), options.steps or ())
    except ValueError as error:
        parser.error(f"--steps: {error}")
    if not (binary := shutil.which(os.environ.get(VARIABLE, ""))):
        parser.error(f"{VARIABLE} must name the binary of the original 0.25.6, got {os.environ.get(VARIABLE, '')!r}")
    os.environ[VARIABLE] = str(Path(binary).absolute())
    if options.record:
        replace_recordings(kinds)
        return 0
    pool = ThreadPoolExecutor(options.jobs)
    try:
        rounds = [pool.submit(KINDS[kind], options, seed) for kind in kinds for seed in seeds]
        verdicts = Counter(one.result() for one in rounds)
    finally:
        pool.shutdown(cancel_futures=True)
    print(", ".join(f"{verdicts[verdict]} {verdict}" for verdict in ("passed", "failed")))
    return int(verdicts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
