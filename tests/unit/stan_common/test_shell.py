"""The quoting of suggested commands."""

import os
import subprocess

import pytest

from stan_common.shell import command_line, shell_quote

pytestmark = pytest.mark.spec("O855")


@pytest.mark.slow
def test_quoted_names_round_trip_through_a_shell():
    names = ["-x", "it's", "$HOME", "a`b'\\!", "\u202e1\n", "é*", "a  b", "", "~", "a\\", "\udcff"]
    line = command_line("stan-admin ls", names, ["--cluster=c"])
    assert line.isprintable()
    assert "`" not in line
    output = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {line}"])
    assert os.fsdecode(output).split("\0")[:-1] == ["stan-admin", "ls", "--cluster=c", "--", *names]


@pytest.mark.slow
def test_name_with_a_nul_does_not_become_the_name_before_it():
    word = shell_quote("orders\0.eu")
    assert subprocess.check_output(["bash", "-c", f"printf %s {word}"]) == rb"orders\x00.eu"


def test_ordinary_names_are_not_quoted():
    assert command_line("nats stream edit", ["orders.eu-1"], ["--max", 2]) == "nats stream edit orders.eu-1 --max 2"
