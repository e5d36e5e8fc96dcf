"""Runs the commands that work on stored data inside the test's process."""

from typer.testing import CliRunner, Result

from server.admin.main import app


def run(*words: object, status: int = 0, given: bytes | str | None = None) -> Result:
    """Run a command, check its exit status, and return its result."""
    result = CliRunner().invoke(app, [str(word) for word in words], input=given)
    assert result.exit_code == status, result.output
    return result
