"""The exception for an invalid command line option or configuration key."""

from server.errors import ConfigError


class OptionError(ConfigError):
    """An invalid option. `option` is the name of the flag or configuration key.

    `text` is the complete message and gets no prefix, because scripts match the wording of the original Go server (O5,
    O20-O29).
    """

    def __init__(self, text: str, *, option: str) -> None:
        super().__init__(text)
        self.option = option
