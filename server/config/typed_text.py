"""Rejects option values with paste errors, such as typographic quotes, and paths with an unexpanded `~`. Pure.

With such a path, the server would create a directory that is literally named `~`, where the operator would not find the
data.
"""

import re
from typing import Final

from .option_error import OptionError
from .pasted_text import odd_character
from .units import quote

_HOME: Final = re.compile(r"~[^/]*")


def reject_odd_characters(text: str, name: str, shown: str = "") -> None:
    """Raise OptionError if `text`, the value of the option `name`, contains a likely paste error.

    That is a character that is invisible or only resembles ASCII, such as a typographic quote.

    If `text` may be a secret, pass `shown`, which replaces it in the message.
    """
    if odd := odd_character(text):
        raise OptionError(f"option {name} has {odd} in {shown or quote(text)}: retype the value", option=name)


def check_path(path: str, name: str) -> None:
    """Raise OptionError if `path`, the value of the option `name`, begins with an unexpanded `~` or has a paste error.

    A paste error is a character that is invisible or only resembles ASCII, such as a typographic quote.
    """
    reject_odd_characters(path, name)
    unexpanded = _HOME.match(path)
    if unexpanded is not None:
        raise OptionError(
            f"option {name} cannot be {quote(path)}: {unexpanded[0]} was not expanded; use an absolute path, "
            f"or {quote('./' + path)} if you mean this literal name",
            option=name,
        )
