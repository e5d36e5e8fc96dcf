from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.control_lines import Routes
from server.broker.ingest.open_batch import OpenBatch

class Tally:
    count: int
    size: int

def scan(
    data: bytes, pos: int, routes: Routes, batch: OpenBatch, max_size: int, max_channels: int, /
) -> tuple[int, int, int, dict[AckWindow, list[int]]]: ...
def apply_acks(acked: dict[AckWindow, list[int]], /) -> None: ...
