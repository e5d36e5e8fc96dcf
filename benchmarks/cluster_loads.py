"""Measures whether three nodes keep their leader under full load."""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from benchmarks.cluster import ThreeNodes
from benchmarks.uniform_loads import WINDOW, Row, Target
from tests.support.load_programs import Generator

SPINNERS: Final = 2


def cluster_target(nodes: ThreeNodes) -> Target:
    """The nodes as they are at the moment, as the target of loads."""
    leader, pids = nodes.leader(), nodes.pids()
    others = tuple(pid for name, pid in pids.items() if name != leader)
    return Target(nodes.nats, pids[leader], nodes.cluster_id, others)


@contextmanager
def spinners(number: int) -> Iterator[None]:
    """Run the given number of processes that only consume CPU."""
    running = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(number)]
    try:
        yield
    finally:
        for process in running:
            process.kill()
            process.wait()


def stability_row(nodes: ThreeNodes, *, seconds: float, count: int) -> Row:
    """Leader changes while publishers follow one another and other programs keep all cores busy."""
    target, leaderships = cluster_target(nodes), nodes.leaderships
    before = nodes.cpu_s()
    results: list[Row] = []
    held_before = sum(node.log.count("no majority confirms") for node in nodes.nodes.values())
    with spinners(SPINNERS):
        begin = time.monotonic()
        while time.monotonic() - begin < seconds:
            generator = Generator(
                "pub",
                port=target.nats.port,
                cluster=target.cluster_id,
                channel="stable",
                client=f"stable-{len(results)}",
                count=count,
                size=128,
                window=WINDOW,
            )
            generator.go()
            results.append(generator.result())
        elapsed = time.monotonic() - begin
        used = {name: (after - before[name]) / elapsed for name, after in nodes.cpu_s().items()}
    held = sum(node.log.count("no majority confirms") for node in nodes.nodes.values()) - held_before
    return {
        "row": f"three nodes, {SPINNERS} busy processes beside",
        "seconds": elapsed,
        "messages": count * len(results),
        "messages_per_s": count * len(results) / elapsed,
        "leader_changes": nodes.leaderships - leaderships,
        "times_held": held,
        "cores": used,
        "failed": sum(result["status"] != 0 for result in results),
    }
