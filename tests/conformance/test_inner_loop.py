"""The conformance tests run against the compiled or the interpreted inner loop, as the environment selects."""

import os

import pytest

from store.compiled import IS_COMPILED, IS_PYTHON_FORCED
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O202")
def test_startup_log_says_whether_the_inner_loop_is_compiled(server: ServerProcess) -> None:
    """In continuous integration it must be compiled, unless STAN_PURE_PYTHON is set."""
    if IS_PYTHON_FORCED:
        assert "Inner loop: Python (STAN_PURE_PYTHON is set)" in server.log
    elif IS_COMPILED or os.environ.get("CI"):
        assert "Inner loop: compiled" in server.log
    else:
        assert "Inner loop: Python (the C modules are not built, or are out of date)" in server.log
