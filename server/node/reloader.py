"""Reloads the configuration, applies the reloadable changes to each component and logs the result (O227).

Only one reload runs at a time. If a reload fails, all components keep their old settings.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from server.config.model import Evaluation, Options
from server.errors import ConfigError, OptionError
from server.nats.dial import Security
from server.nats.embedded.supervisor import Supervisor
from server.node.component_options import child_config, log_options, security
from server.node.reload_plan import ReloadPlan, plan
from server.node.stream_storage import StreamStorage, check_reload
from server.runtime.logs import output
from server.runtime.notifications import Notifications

logger = logging.getLogger(__name__)

EXTERNAL_NATS_WARNING: Final = "Reload supported only for embedded NATS Server's configuration"
"""The original Go server's warning about a configuration reload with an external NATS server (O227)."""


ConfigReader = Callable[[], Evaluation]
"""A function that reads and evaluates the configuration again. It raises ConfigError."""


@dataclass(slots=True)
class Reloader:
    """Runs configuration reloads, one at a time.

    `apply(plan, security)` passes the changes to the server's components, and is called only after every other step has
    succeeded. `security` holds the credentials for NATS from then on. It is None if the embedded NATS server's settings
    have not changed.
    """

    read: ConfigReader
    options: Options
    """The options currently in effect."""
    apply: Callable[[ReloadPlan, Security | None], None]
    notifications: Notifications
    stream_storage: StreamStorage = field(default_factory=StreamStorage)
    """The directory and the key with which the embedded JetStream was started."""
    _task: asyncio.Task[None] | None = None
    _is_queued: bool = False

    def request(self, loop: asyncio.AbstractEventLoop, child: Supervisor | None) -> None:
        """Start a reload. If one is already running, run one more after it."""
        if self._task is not None and not self._task.done():
            self._is_queued = True
            return
        self._task = loop.create_task(self._run(child), name="reload")

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    async def _run(self, child: Supervisor | None) -> None:
        while True:
            self._is_queued = False
            self.notifications.reloading()
            try:
                await self._reload(child)
            except Exception:  # a failed reload must not stop the server
                logger.exception("Reload: failed")
            self.notifications.reloaded()
            if not self._is_queued:
                return

    async def _reload(self, child: Supervisor | None) -> None:
        old = self.options
        try:
            new = self.read()
            _refuse_empty(new.empty_file)
            changes = plan(old, new.options)
            check_reload(old, changes.options, self.stream_storage)
            identity = security(changes.options) if changes.changes_child else None
        except ConfigError as error:
            logger.error("Reload: %s", error)  # noqa: TRY400  a configuration error needs no traceback
            return
        if old.nats_urls:
            logger.warning("%s", EXTERNAL_NATS_WARNING)
        for warning in new.warnings:
            logger.warning("%s", warning)
        if changes.ignored:
            logger.warning("Reload: changes that need a restart are ignored: %s", ", ".join(changes.ignored))
        if child is not None and changes.changes_child:
            reason = await child.reload(child_config(changes.options, self.stream_storage))
            if reason:
                logger.error("Reload: %s", reason)
                return
        if changes.changes_levels:
            output.set_levels(log_options(changes.options))
        self.options = changes.options
        self.apply(changes, identity)
        changed = [
            name
            for name, is_changed in (
                ("log levels", changes.changes_levels),
                ("limits", changes.changes_limits),
                ("NATS server", changes.changes_child),
            )
            if is_changed
        ]
        logger.info("Reloaded: %s", ", ".join(changed) or "nothing has changed")


def _refuse_empty(path: str) -> None:
    """Raise ConfigError if `path` is set, which means that this configuration file is empty.

    An editor may be about to write the file, and replacing its limits with the defaults could delete messages.
    """
    if path:
        text = f"configuration file {path} is empty, keeping the current settings"
        raise OptionError(text, option="--config")
