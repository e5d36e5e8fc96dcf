"""The help and version output."""

import re

import pytest

from server.cli.flag_table import FLAGS
from server.cli.usage import tls_text, usage_text, version_line
from server.version import VERSION

HEADINGS = [
    "Streaming Server Options:",
    "Streaming Server Clustering Options:",
    "Streaming Server File Store Options:",
    "Streaming Server SQL Store Options:",
    "Streaming Server TLS Options:",
    "Streaming Server Logging Options:",
    "Embedded NATS Server Options:",
    "Logging Options:",
    "Authorization Options:",
    "TLS Options:",
    "NATS Clustering Options:",
    "Common Options:",
]


@pytest.mark.spec("O11")
def test_help_begins_with_an_empty_line_and_the_usage_line() -> None:
    assert usage_text().splitlines()[:2] == ["", "Usage: nats-streaming-server [options]"]


@pytest.mark.spec("O11")
def test_headings_are_in_order() -> None:
    assert [line for line in usage_text().splitlines() if re.fullmatch(r"\S.* Options:", line)] == HEADINGS


@pytest.mark.spec("O11")
def test_each_option_has_a_line() -> None:
    lines = usage_text().splitlines()
    assert "    -cid, --cluster_id <string>           Cluster ID (default: test-cluster)" in lines
    assert "    -SD,  --stan_debug=<bool>           Enable streaming debug logging (default: false)" in lines
    assert (
        "          --user <string>               User name required by the NATS server and used by this server" in lines
    )
    assert "    -SDV=<bool>                         Enable streaming debug and trace logging" in lines
    assert len([line for line in lines if line.startswith("    ")]) == len(FLAGS)
    for flag in FLAGS:
        assert (
            sum(
                f" {flag.meaning}" in line
                and f"{flag.dashed(flag.names[-1])}" in line.split(flag.meaning)[0].replace("=", " ").split()
                for line in lines
            )
            == 1
        )


@pytest.mark.spec("O11")
def test_long_option_names_widen_only_their_own_section() -> None:
    lines = usage_text().splitlines()
    long, short = "--cluster_proceed_on_restore_failure=<bool>", "--clustered=<bool>"
    assert f"          {long} No effect: an incomplete channel is never served (default: false)" in lines
    column = next(line.index("Run as a node") for line in lines if short in line)
    assert column == next(line.index("No effect") for line in lines if long in line)


@pytest.mark.spec("O13")
def test_tls_help_lists_the_streaming_keys_and_then_the_nats_help() -> None:
    text = tls_text("TLS configuration is specified in ...\n")
    assert "    client_cert                  Client certificate file\n" in text
    assert "    skip_verify insecure         Do not verify the NATS server's certificate\n" in text
    assert text.endswith("TLS help follows.\n\nTLS configuration is specified in ...\n")


@pytest.mark.spec("O12")
def test_version_line_has_both_versions() -> None:
    assert version_line("v2.11.0") == f"nats-streaming-server version {VERSION}, nats-server: v2.11.0"
