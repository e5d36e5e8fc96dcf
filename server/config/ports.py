"""The host and port numbers that have a special meaning for listeners."""

from typing import Final

DEFAULT_PORT: Final = 4222
"""The default client port of a NATS server (O83)."""

PORT_MAX: Final = 65535
PORT_RANDOM: Final = -1
"""The port number that makes a listener choose any free port (O83, O85, O103)."""

ANY_HOST: Final = "0.0.0.0"  # noqa: S104  the documented default
"""The host that makes a listener bind to all interfaces (O82)."""
