"""Measures how fast a data directory of the original is imported. Prints one JSON line for each step.

usage: python benchmarks/importing.py [--messages 1000000] [--size 128] [--channels 1]
"""

import argparse
import json
import resource
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions, opened
from tests.support.original_store import OriginalStore

SLICE_MESSAGES = 250_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=1_000_000, help="of all channels together")
    parser.add_argument("--size", type=int, default=128, help="bytes of each message's data")
    parser.add_argument("--channels", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=Path.cwd(), prefix=".importing-") as temporary:
        old, new = Path(temporary) / "old", Path(temporary) / "new"
        store = OriginalStore(old)
        each = options.messages // options.channels
        for number in range(options.channels):
            channel = store.channel(f"channel-{number}")
            for place, first in enumerate(range(1, each + 1, SLICE_MESSAGES), 1):
                channel.slice(place, seqs=range(first, min(first + SLICE_MESSAGES, each + 1)), data=bytes(options.size))
        for step in ("dry run", "import"):
            begun, cpu = time.perf_counter(), time.process_time()
            if step == "import":
                report = import_data(opened(old, ReadOptions()), new, None, lambda _done, _total: None)
            else:
                report = examine(opened(old, ReadOptions()), lambda _done, _total: None)
            taken, cpu = time.perf_counter() - begun, time.process_time() - cpu
            assert report.messages == each * options.channels
            figures = {"step": step, "messages": report.messages, "size": options.size, "channels": options.channels}
            rates = {
                "msgs_per_s": round(report.messages / taken),
                "cpu_us_per_msg": round(cpu / report.messages * 1e6, 2),
            }
            print(json.dumps(figures | rates | {"peak_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024}))


if __name__ == "__main__":
    main()
