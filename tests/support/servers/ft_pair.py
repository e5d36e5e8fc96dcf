"""Runs an FT group of two servers on one store: one is active and the other is a standby."""

from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from server.cluster.ft.group import STANDBY_LINE
from tests.support.servers.server_process import ServerProcess

GROUP: Final = "pair"


class FtPair:
    """An FT group on the NATS server at `nats_url`. `active` and `standby` swap with every takeover.

    `places` are the paths at which the two servers see a FILE store. An SQL store is configured in `options`.
    """

    def __init__(self, nats_url: str, *places: Path, cluster_id: str = "pair", options: Sequence[str] = ()) -> None:
        self.active, self.standby = (
            ServerProcess(
                store="FILE" if places else "SQL",
                directory=directory,
                nats_url=nats_url,
                cluster_id=cluster_id,
                monitoring=True,
                options=("--ft_group", GROUP, *options),
            )
            for directory in ((places[0], places[-1]) if places else (None, None))
        )

    def __enter__(self) -> Self:
        try:
            self.active.start()
            stand_by(self.standby)
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()

    def take_over(self, *, is_killed: bool = True) -> None:
        """Kill or shut down the active server. Wait until the other is active and the first is back as a standby."""
        ended = self.active
        if is_killed:
            ended.kill()
        else:
            ended.stop()
        self.standby.wait_ready()
        self.active, self.standby = self.standby, ended
        stand_by(ended)

    def kill(self) -> None:
        """Kill both servers with SIGKILL."""
        try:
            self.standby.kill()
        finally:
            self.active.kill()

    def renew(self) -> None:
        """Kill both servers, whatever their state, and restart them on the same store."""
        try:
            self.kill()
        finally:
            self.__enter__()


def stand_by(server: ServerProcess) -> None:
    """Start a server and wait until it is a standby."""
    server.spawn()
    server.wait_for_log(STANDBY_LINE)
