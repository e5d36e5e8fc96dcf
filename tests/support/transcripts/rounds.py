"""Records a transcript of the original, and replays it against this server."""

import asyncio
import lzma
import time
from pathlib import Path
from typing import Final

from tests.support.network.nats_process import NatsProcess
from tests.support.original.rounds.site import ViolationError
from tests.support.transcripts.comparison import Allowance, allowance_for, differences, unlisted
from tests.support.transcripts.player import playing
from tests.support.transcripts.sessions import Sessions, choose_setup
from tests.support.transcripts.steps import Transcript

DIRECTORY: Final = Path(__file__).parents[2] / "releases" / "original"
RECORDINGS: Final = {seed: DIRECTORY / f"transcript-{seed}.json.xz" for seed in (11, 3, 5, 14, 41, 42)}
TIMEOUT_S: Final = 10.0
POLL_S: Final = 0.025


async def record(seed: int, directory: Path) -> Transcript:
    transcript = Transcript(setup=choose_setup(seed))
    sessions = Sessions(seed, transcript.setup)
    with NatsProcess() as nats:
        async with playing(transcript.setup, directory / "original", nats.url, is_original=True) as player:
            for step in sessions:
                await player.perform(step)
                seen = player.observe()
                sessions.learn(step, seen)
                transcript.steps.append((step, seen))
    return transcript


async def replay(transcript: Transcript, directory: Path) -> set[Allowance | None]:
    """Return the allowances that were needed. Raises ViolationError at the first step with any other difference."""
    needed = set()
    with NatsProcess() as nats:
        async with playing(transcript.setup, directory / "ours", nats.url, is_original=False) as player:
            for number, (step, expected) in enumerate(transcript.steps):
                await player.perform(step)
                started_s = time.monotonic()
                # Monitoring shows replicated values, which follow the deliveries (O335).
                while found := unlisted(step, expected, seen := player.observe()):
                    if (waited_s := time.monotonic() - started_s) > TIMEOUT_S:
                        heading = f"step {number}: {step.model_dump(exclude_defaults=True)!a}"
                        raise ViolationError("\n".join([heading, *map(str, found)]))
                    await asyncio.sleep(POLL_S + waited_s / 2)
                needed |= {allowance_for(one, step, expected) for one in differences(expected, seen)}
    return needed


def save(transcript: Transcript, path: Path) -> None:
    path.write_bytes(lzma.compress(transcript.model_dump_json(exclude_defaults=True, indent=1).encode()))


def load(path: Path) -> Transcript:
    return Transcript.model_validate_json(lzma.decompress(path.read_bytes()))
