"""Runs channel move seeds from the command line. Prints one line for each failing seed, then the totals."""

import time
from collections.abc import Sequence

from tests.simulation.moves.simulation import MovesResult, run_moves


def run_seeds(seeds: range, *, is_calm: bool, is_traced: bool, defect: str | None = None) -> int:
    """Exit status: 1 if a seed failed."""
    results: list[MovesResult] = []
    begin = time.perf_counter()
    for seed in seeds:
        result, trace = run_moves(seed, is_calm=is_calm, is_traced=is_traced)
        results.append(result)
        if trace:
            print(*trace, sep="\n")
        if result.violation is not None:
            print(f"seed {seed}: {result.violation}")
            print(f"    {replay(seed, is_calm=is_calm, defect=defect)}", flush=True)
    print(_totals(results, time.perf_counter() - begin))
    return int(any(result.violation is not None for result in results))


def replay(seed: int, *, is_calm: bool = False, defect: str | None = None) -> str:
    """The command that shows what a seed does."""
    options = " --calm" * is_calm + (f" --defect {defect}" if defect else "")
    return f"python -m tests.simulation.run --moves --seeds {seed}:{seed + 1}{options} --trace"


def _totals(results: Sequence[MovesResult], seconds: float) -> str:
    return (
        f"{len(results)} seeds, {sum(result.violation is not None for result in results)} failed,"
        f" {len(results) / seconds * 60:.0f} a minute; {sum(result.moves for result in results)} moves,"
        f" {sum(result.leaderships for result in results)} leaderships,"
        f" {sum(result.acked for result in results)} publishes"
        f" acknowledged, {sum(result.delivered for result in results)} messages delivered"
    )
