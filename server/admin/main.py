"""The entry point of `stan-admin`. Importing the `*_commands` modules registers their commands."""

import sys

import server.admin.backup_commands
import server.admin.change_commands
import server.admin.cluster_commands
import server.admin.database_commands
import server.admin.dead_letter_commands
import server.admin.durable_commands
import server.admin.group_commands
import server.admin.jetstream_commands
import server.admin.jetstream_move_commands
import server.admin.message_commands
import server.admin.owner_commands
import server.admin.stream_key_command
import server.admin.view_commands  # noqa: F401  these imports register the commands
from server.admin.application import app
from server.runtime.standard_streams import prepare_streams


def main() -> None:
    prepare_streams()
    for stream in (sys.stdout, sys.stderr):
        # Names may contain characters that the terminal's encoding lacks.
        stream.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    app(prog_name="stan-admin")
