"""The client's errors. The messages match those of the client libraries (B120, B122), since users search for them."""

from typing import Final

from server.errors import ServerError

CONNECT_TIMEOUT: Final = "stan: connect request timeout (possibly wrong cluster ID?)"
SUBSCRIBE_TIMEOUT: Final = "stan: subscribe request timeout"
UNSUBSCRIBE_TIMEOUT: Final = "stan: unsubscribe request timeout"
CLOSE_TIMEOUT: Final = "stan: close request timeout"
PUBLISH_TIMEOUT: Final = "stan: publish ack timeout"
PING_FAILURE: Final = "stan: connection lost due to PING failure"
CONNECTION_CLOSED: Final = "stan: connection closed"
NO_RESPONDERS: Final = "stan: no streaming server received the message"
"""The error when NATS reports no responders for a publish. The client libraries have no equivalent."""


class ClientError(ServerError):
    """A client operation was refused or timed out. The message is suitable for showing to the user."""
