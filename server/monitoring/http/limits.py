"""Limits on the resources and time that a client of the monitoring port can consume (O311). Pure."""

from dataclasses import dataclass
from typing import Final

SERVER_NAME: Final = "nats-streaming-server"
"""Value of the `Server` header. It omits the version, which would help attackers choose an exploit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpLimits:
    """Connection limits, size limits and timeouts of the monitoring port. Times are in seconds. Tests lower them."""

    connections_max: int = 256
    """Maximum open connections, including TLS handshakes. A further one evicts an idle one, or else is closed."""
    evict_after_s: float = 1.0
    """Minimum idle time before a connection can be evicted. A newer connection's request may still be in transit."""
    accept_pause_s: float = 1.0
    """Delay before retrying a failed accept, which usually means that file descriptors have run out."""
    head_s: float = 10.0
    """Timeout for receiving the request headers, from the connect or from the first byte of a later request."""
    idle_s: float = 75.0
    """Keep-alive timeout between two requests. It is longer than the usual scrape interval of 60 seconds."""
    write_s: float = 10.0
    """Timeout for the client to read one write of about 64 KiB at most. A slower client is disconnected."""
    linger_s: float = 1.0
    """Time for which a half-closed connection stays open, to finish a response or to discard a request's body."""
    head_max_bytes: int = (1 << 20) + 4096
    """Maximum size of a request line and its headers, in bytes, as in the original. A larger request receives 431."""
    line_max_bytes: int = 16384
    """Maximum size of the request line (414), and of a header that the server uses, such as `Host` (431), in bytes."""
    large_responses_max: int = 4
    """Maximum number of responses of 64 KiB or more that are sent concurrently. Further ones wait."""
    response_wait_s: float = 10.0
    """Maximum time that a large response waits while too many others are being sent, before failing with 503."""
    response_s: float = 120.0
    """Timeout for sending a whole response, even if the client keeps reading."""
    event_s: float = 1.0
    """Interval between two events of `/streaming/events`, shared by all clients."""
    event_clients_max: int = 32
    """Maximum number of concurrent clients of `/streaming/events`. Further ones receive 503."""
    child_connections_max: int = 16
    """Maximum connections to the embedded NATS server's monitoring port. Requests wait up to `child_connect_s`."""
    child_connect_s: float = 2.0
    """Timeout for connecting to the embedded NATS server's monitoring port, which is on the same machine."""
    child_read_s: float = 10.0
    """Timeout for each read of a response from the embedded NATS server."""
    stop_s: float = 1.0
    """Time allowed for shutdown: half for responses in progress to finish, and half for aborting the rest."""


CHUNK_BYTES: Final = 64 * 1024
"""The amount of a response body that is collected for one socket write, in bytes (characters, for text)."""

PRODUCE_NS: Final = 2_000_000
"""The time per loop iteration in which all responses may generate output, so as not to delay messages (O311)."""
