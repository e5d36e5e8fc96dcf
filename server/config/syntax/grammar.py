"""Parses NATS configuration files into a tree with source positions (O130-O146).

The module is pure, apart from the `read` callback that the caller supplies. A duplicate key replaces the earlier one
(O143). `$name` refers to a key defined earlier in an enclosing map, innermost first, or else to an environment variable
(O142). As in nats-server, an included file sees only its own variables. The amount of text, the nesting depth, the
includes and the expansion of references are all limited.
"""

import os.path
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from server.config.syntax.lexer import (
    END,
    HIDDEN,
    NEW_LINES,
    FilePosition,
    GrammarError,
    IgnoredNumber,
    Scalar,
    Scanner,
    VariableReference,
    excerpt,
)
from server.config.syntax.nats_tree import NESTING_MAX, PlainValue, Variable

TEXT_MAX: Final = 16 * 1024 * 1024
"""Maximum number of characters in a file and its includes. A file that is included twice counts twice."""


INCLUDES_MAX: Final = 10
"""Maximum length of a chain of included files, counting the top-level file."""

INCLUDED_FILES_MAX: Final = 10_000
"""Maximum number of includes in all. A few short files that include each other repeatedly would need millions."""

ENVIRONMENT_MAX: Final = 10
"""Maximum length of a chain of environment variables that refer to one another."""

COPIED_MAX: Final = 1_000_000
"""Maximum number of values that all `$name` references together may expand to.

Without this limit, nested references to arrays could grow exponentially.
"""

WARNINGS_MAX: Final = 100

_BCRYPT: Final = "2a$"
"""Prefix, after the `$`, of a bcrypt password hash. Such a value is not a variable reference (O142)."""

_SECRET_KEY: Final = re.compile("pass|token|secret|seed|key", re.IGNORECASE)
"""Matches the keys whose values must not appear in errors or warnings."""

_USUAL_VARIABLE: Final = re.compile("[A-Z][A-Z0-9_]*")
"""Matches the names that errors show even as the value of a secret key. Any other may be an unquoted password."""

_QUOTE_VARIABLE: Final = "if the variable holds a password or other text, its value must include quotes, as in 'text'"


@dataclass(slots=True)
class ConfigValue:
    """A parsed value with its position. A `$name` reference shares the referenced value instead of copying it."""

    value: Scalar | tuple[ConfigValue, ...] | ConfigBlock
    position: FilePosition
    """The start of the value or, for a value from an environment variable, the position of the reference."""
    is_referenced: bool = False
    """Whether a `$name` reference used this entry. If so, it is a variable and is not reported as an unknown key."""


@dataclass(slots=True)
class ConfigBlock:
    """A parsed map.

    `entries` and `key_positions` have the same keys, spelled as in the file, in order of first occurrence (O143).
    """

    entries: dict[str, ConfigValue]
    key_positions: dict[str, FilePosition]
    position: FilePosition
    """The position of the opening brace, or the start of the file for the top-level map."""


@dataclass(frozen=True, slots=True)
class ParsedFile:
    """The result of parsing a file and its includes. Each warning begins with `file:line:column`."""

    root: ConfigBlock
    warnings: tuple[str, ...]


def parse_file(path: str, environ: Mapping[str, str], read: Callable[[str], str]) -> ParsedFile:
    """Parse the file at `path`. `environ` resolves variable references, and `read` returns the text of a file.

    Raises GrammarError, or OSError if `read` fails for `path` itself.
    """
    session = _Session(environ, read)
    text = read(path)
    root = session.file(path, text, (), depth=0)
    return ParsedFile(root, tuple(session.warnings))


def plain(node: ConfigValue | ConfigBlock) -> PlainValue:
    """Convert a tree to dictionaries, lists and scalars without positions. Referenced keys become `Variable`s."""
    value = node.value if isinstance(node, ConfigValue) else node
    if isinstance(value, ConfigBlock):
        return {Variable(key) if entry.is_referenced else key: plain(entry) for key, entry in value.entries.items()}
    if isinstance(value, tuple):
        return [plain(item) for item in value]
    return value


def replacement_warning(key: str, earlier: ConfigValue, later: ConfigValue) -> str:
    """Return the warning for a value that replaces an earlier one, or an empty string if that seems deliberate (O143).

    A file may override a value from another file, or a variable that it has used. The values may be secret.
    """
    if earlier.is_referenced:
        return ""
    if isinstance(earlier.value, ConfigBlock):
        return f"{excerpt(key)!r} is defined again: the block at {earlier.position} is ignored"
    if earlier.position.file == later.position.file and plain(earlier) != plain(later):
        return f"{excerpt(key)!r} is defined again: the value at {earlier.position} is ignored"
    return ""


@dataclass(slots=True)
class _Session:
    """The parser state that a file shares with its includes."""

    environ: Mapping[str, str]
    read: Callable[[str], str]
    warnings: list[str] = field(default_factory=list)
    from_environ: dict[str, ConfigValue] = field(default_factory=dict)
    """Cache of parsed environment variables, which keeps the cost of chained references linear."""
    text_left: int = TEXT_MAX
    includes_left: int = INCLUDED_FILES_MAX
    copied_left: int = COPIED_MAX

    def warn(self, position: FilePosition, text: str) -> None:
        """Record a warning. After `WARNINGS_MAX` warnings, record one final notice and discard the rest."""
        if len(self.warnings) < WARNINGS_MAX:
            self.warnings.append(f"{position}: {text}")
        elif len(self.warnings) == WARNINGS_MAX:
            self.warnings.append(f"{position}: further warnings are omitted after the first {WARNINGS_MAX}")

    def file(self, path: str, text: str, including: tuple[str, ...], *, depth: int) -> ConfigBlock:
        """Parse the text of one file into its top-level map. `including` is the include chain, outermost first."""
        self.text_left -= len(text)
        if self.text_left < 0:
            raise GrammarError(FilePosition(path, 1, 1), f"more than {TEXT_MAX} characters of configuration")
        return _Document(self, Scanner(path, text), depth=depth, paths=(*including, path)).root()


@dataclass(slots=True)
class _Document:
    """The parser for one text, which is either a file or the value of an environment variable.

    `paths` is the include chain that ends with this file. It is empty for an environment variable.
    """

    session: _Session
    scanner: Scanner
    depth: int
    paths: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    """The chain of environment variables that are being parsed, outermost first."""
    scopes: list[ConfigBlock] = field(default_factory=list)
    """The maps that enclose the current position, outermost first."""

    def root(self) -> ConfigBlock:
        """Parse the top-level map of a file. Braces may enclose all or some of its entries."""
        scanner = self.scanner
        root = ConfigBlock({}, {}, scanner.position(0))
        self.scopes.append(root)
        open_braces: list[FilePosition] = []
        while True:
            scanner.skip_gap(",;")
            if scanner.char == END:
                break
            if scanner.char == "{":
                open_braces.append(scanner.position())
                if len(open_braces) > NESTING_MAX:
                    raise scanner.error(f"more than {NESTING_MAX} nested braces at the top level")
                scanner.offset += 1
            elif scanner.char == "}":
                self._close_brace(open_braces, is_after_entry=False)
            else:
                self._entry(root, is_top=True)
                self._end_of_top_entry()
                if scanner.char == "}":
                    self._close_brace(open_braces, is_after_entry=True)
        if open_braces:
            raise GrammarError(open_braces[-1], "Unexpected EOF processing map.")
        return root

    def single_value(self) -> ConfigValue | None:
        """Parse the whole text as a single value. Return None for a number with an unknown suffix."""
        scanner = self.scanner
        scanner.skip_spaces()
        node = self._value("", is_secret=True)
        self._end_of_top_entry()
        scanner.skip_gap()
        if scanner.char != END:
            raise scanner.error("expected only one value")
        return node

    def _close_brace(self, open_braces: list[FilePosition], *, is_after_entry: bool) -> None:
        """Consume a top-level `}`. An unmatched one causes a warning where nats-server accepts it, else an error."""
        scanner = self.scanner
        start = scanner.offset
        scanner.offset += 1
        if open_braces:
            open_braces.pop()
            return
        if not is_after_entry:
            scanner.skip_gap(",;}")
            if scanner.char != END:
                raise scanner.error("Unexpected '}'", start)
        self.session.warn(scanner.position(start), "unmatched '}' is ignored")

    def _end_of_top_entry(self) -> None:
        scanner = self.scanner
        scanner.skip_spaces()
        if not (scanner.skip_comment() or scanner.char in ("", *NEW_LINES, ",", ";", "}")):
            raise scanner.trailing_text_error("Expected a top-level value to end with a new line, comment or EOF")

    def _entry(self, block: ConfigBlock, *, is_top: bool) -> None:
        scanner = self.scanner
        key_position, delimiter = scanner.position(), scanner.char
        key = scanner.key()
        end = scanner.offset
        scanner.skip_whitespace()
        if key.lower() == "include" and delimiter not in ("'", '"') and scanner.offset > end:
            scanner.offset = end
            self._include(block, key_position)
            return
        if scanner.char in (":", "="):
            scanner.offset += 1
            if is_top:
                scanner.skip_spaces()
            else:
                scanner.skip_whitespace()
        elif scanner.char == END and is_top:
            raise GrammarError(key_position, "Unexpected EOF: a key without a value")
        if not is_top:
            self._expect_map_value()
        scanner.refuse_grouped_digits()
        node = self._value(key, is_secret=bool(self.variables or _SECRET_KEY.search(key)))
        if node is not None:
            earlier = block.entries.get(key)
            if earlier is not None and (text := replacement_warning(key, earlier, node)):
                self.session.warn(key_position, text)
            _define(block, key, key_position, node)

    def _expect_map_value(self) -> None:
        scanner = self.scanner
        if scanner.char == END:
            raise scanner.error("Unexpected EOF processing map.")
        if scanner.char == ",":
            raise scanner.error('Unexpected map value terminator ",".')
        if scanner.char == "}":
            raise scanner.error("Expected value but found the end of the map")

    def _value(self, key: str, *, is_secret: bool) -> ConfigValue | None:
        """Parse the value at the current position. For a number with an unknown suffix, warn and return None."""
        scanner = self.scanner
        position = scanner.position()
        if scanner.char == "{":
            return ConfigValue(self._map(position), position)
        if scanner.char == "[":
            return ConfigValue(self._array(key, position, is_secret=is_secret), position)
        scalar = scanner.scalar(is_secret=is_secret)
        match scalar:
            case VariableReference():
                return self._reference(scalar.name, position, is_secret=is_secret)
            case IgnoredNumber():
                of_key = f" of {excerpt(key)!r}" if key else ""
                self.session.warn(
                    position,
                    f"value {scalar.shown!r}{of_key} is ignored: "
                    "valid suffixes are k, kb, ki and kib, and likewise for m, g, t, p and e",
                )
                return None
        return ConfigValue(scalar, position)

    def _map(self, position: FilePosition) -> ConfigBlock:
        scanner = self.scanner
        block = ConfigBlock({}, {}, position)
        self._enter(position)
        self.scopes.append(block)
        while True:
            scanner.skip_gap(",;")
            if scanner.char in ("}", END):
                break
            self._entry(block, is_top=False)
            scanner.skip_spaces()
            if not (scanner.skip_comment() or scanner.char in ("", *NEW_LINES, ",", ";", "}")):
                raise scanner.trailing_text_error('Expected a map value terminator "," or a map terminator "}"')
        if scanner.char == END:
            raise scanner.error("Unexpected EOF processing map.")
        scanner.offset += 1
        self.scopes.pop()
        self.depth -= 1
        return block

    def _array(self, key: str, position: FilePosition, *, is_secret: bool) -> tuple[ConfigValue, ...]:
        scanner = self.scanner
        items: list[ConfigValue] = []
        self._enter(position)
        while True:
            scanner.skip_gap()
            if scanner.char in ("]", END):
                break
            if scanner.char == ",":
                raise scanner.error("Unexpected array value terminator ','.")
            item = self._value(key, is_secret=is_secret)
            if item is not None:
                items.append(item)
            scanner.skip_spaces()
            if scanner.char == ",":
                scanner.offset += 1
            elif not (scanner.skip_comment() or scanner.char in ("", *NEW_LINES, "]")):
                raise scanner.trailing_text_error('Expected an array value terminator "," or an array terminator "]"')
        if scanner.char == END:
            raise scanner.error("Unexpected EOF processing array.")
        scanner.offset += 1
        self.depth -= 1
        return tuple(items)

    def _enter(self, position: FilePosition) -> None:
        self.scanner.offset += 1
        self.depth += 1
        if self.depth > NESTING_MAX:
            raise GrammarError(position, f"more than {NESTING_MAX} levels of nested maps and arrays")

    def _include(self, block: ConfigBlock, position: FilePosition) -> None:
        value = self.scanner.include_path()
        if not self.paths:
            raise GrammarError(position, "an environment variable cannot include a file")
        prefix = f"error parsing include file '{excerpt(value)}', "
        # As with Go's filepath.Join, a path with a leading slash is still relative to the including file's directory.
        # The path stays a string, because only `read` decides what it refers to.
        path = os.path.normpath(os.path.join(os.path.dirname(self.paths[-1]), value.lstrip("/")))  # noqa: PTH118, PTH120
        if any(path == os.path.normpath(outer) for outer in self.paths):
            raise GrammarError(position, prefix + "it includes itself")
        if len(self.paths) == INCLUDES_MAX:
            raise GrammarError(position, prefix + f"more than {INCLUDES_MAX} levels of included files")
        self.session.includes_left -= 1
        if self.session.includes_left < 0:
            raise GrammarError(position, prefix + f"more than {INCLUDED_FILES_MAX} includes in all")
        try:
            text = self.session.read(path)
        except OSError as error:
            raise GrammarError(position, prefix + f"open {excerpt(path)}: {error.strerror or error}") from error
        included = self.session.file(path, text, self.paths, depth=self.depth)
        if not included.entries:
            self.session.warn(position, f"included file {excerpt(path)!r} has no values or is empty")
        for key, node in included.entries.items():
            _define(block, key, included.key_positions[key], node)

    def _reference(self, name: str, position: FilePosition, *, is_secret: bool) -> ConfigValue:
        if name.startswith(_BCRYPT):
            return ConfigValue("$" + name, position)
        for block in reversed(self.scopes):
            variable = block.entries.get(name)
            if variable is not None:
                variable.is_referenced = True
                break
        else:
            variable = self._environment(name, position, is_secret=is_secret)
        self._count_reference(variable, position)
        return ConfigValue(variable.value, position)

    def _environment(self, name: str, position: FilePosition, *, is_secret: bool) -> ConfigValue:
        """Parse and return the value of the environment variable `name`.

        The value may be a secret, so errors show neither it nor the name of an undefined variable that it refers to.
        """
        known = self.session.from_environ.get(name)
        if known is not None:
            return known
        shown = excerpt(name)
        if name in self.variables:
            raise GrammarError(position, f"variable reference cycle for '{shown}'")
        text = self.session.environ.get(name)
        if text is None:
            raise self._undefined(name, position, is_secret=is_secret)
        prefix = f"variable reference for '{shown}' on line {position.line} could not be parsed: "
        if len(self.variables) == ENVIRONMENT_MAX:
            raise GrammarError(position, prefix + f"more than {ENVIRONMENT_MAX} variables refer to one another")
        variables = (*self.variables, name)
        try:
            parsed = _Document(
                self.session, Scanner("", text, position), self.depth, variables=variables
            ).single_value()
        except GrammarError as error:
            raise GrammarError(position, prefix + error.reason, _QUOTE_VARIABLE) from error
        if parsed is None:
            raise GrammarError(position, prefix + "a number with an unknown suffix", _QUOTE_VARIABLE)
        self.session.from_environ[name] = parsed
        return parsed

    def _undefined(self, name: str, position: FilePosition, *, is_secret: bool) -> GrammarError:
        """Return the error for an undefined variable, without its name if that may be the rest of a password."""
        if self.variables:
            return GrammarError(position, "a variable can not be found")
        shown = excerpt(name)
        advice = ""
        if is_secret and not _USUAL_VARIABLE.fullmatch(name):
            shown = HIDDEN
            advice = "a password that begins with $ needs quotes"
        reason = f"variable reference for '{shown}' on line {position.line} can not be found"
        return GrammarError(position, reason, advice)

    def _count_reference(self, target: ConfigValue, position: FilePosition) -> None:
        """Count the values that a `$name` reference to `target` expands to, and check the total and the nesting depth.

        Raises GrammarError as soon as a limit is exceeded, so that a huge expansion is never fully traversed.
        """
        session = self.session
        rest = [(target, self.depth)]
        while rest:
            node, depth = rest.pop()
            value = node.value
            if isinstance(value, ConfigBlock | tuple):
                depth += 1
                if depth > NESTING_MAX:
                    raise GrammarError(position, f"more than {NESTING_MAX} levels of nested maps and arrays")
                items = value if isinstance(value, tuple) else value.entries.values()
                rest.extend((item, depth) for item in items)
            session.copied_left -= 1
            if session.copied_left < 0:
                raise GrammarError(position, f"references expand to more than {COPIED_MAX} values")


def _define(block: ConfigBlock, key: str, position: FilePosition, node: ConfigValue) -> None:
    earlier = block.entries.get(key)
    # A redefined variable remains a variable, unless that would leave the block without an ordinary setting. `render`
    # needs such a setting to mark the variables as used.
    if (
        earlier is not None
        and earlier.is_referenced
        and not all(entry.is_referenced for entry in block.entries.values())
    ):
        node.is_referenced = True
    block.entries[key] = node
    block.key_positions[key] = position
