"""`stan-pub`: publishes one message and waits for the server's acknowledgement."""

import os
import sys
from collections.abc import Sequence
from typing import Final

from server.cli.flags import Flag
from server.client.errors import ClientError
from server.config.flag_kind import FlagKind

from .command_line import Command, Values, print_stderr, run
from .connecting import Connector, connection_flags, disconnect

COMMAND: Final = Command(
    "stan-pub",
    ("subject", "message"),
    (
        *connection_flags("stan-pub"),
        Flag(
            ("a", "async"),
            FlagKind.BOOL,
            "async",
            "Options",
            "",
            "Print the message's GUID before the acknowledgement arrives",
        ),
    ),
)


async def publish(values: Values, arguments: tuple[str, ...]) -> int:
    """Publish the message, with the same output as the original Go tool."""
    channel, message = arguments
    connector = Connector(values, "NATS Streaming Example Publisher")
    client = await connector.connect(values.text("client"))
    try:
        publisher = client.publisher(channel, max_in_flight=1)
        (guid,) = publisher.send([os.fsencode(message)])
        if values.is_on("async"):
            print_stderr(f"Published [{channel}] : '{message}' [guid: {guid}]")
            await publisher.wait_acked()
            print_stderr(f"Received ACK for guid {guid}")
        else:
            await publisher.wait_acked()
            print_stderr(f"Published [{channel}] : '{message}'")
    except ClientError as error:
        raise ClientError(f"Error during publish: {error}") from error
    finally:
        await disconnect(client)
    return 0


def main(argv: Sequence[str] | None = None) -> int:
    return run(COMMAND, publish, argv)


if __name__ == "__main__":
    sys.exit(main())
