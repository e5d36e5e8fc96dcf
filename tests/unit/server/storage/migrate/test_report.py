"""The import reports what the limits would remove at the first start."""

import pytest

from server.storage.migrate.report import ChannelReport, check_limits


def report(name, messages, size):
    return ChannelReport(
        name=name,
        first_seq=1,
        last_seq=messages,
        messages=messages,
        message_bytes=size,
        subscriptions=0,
        waiting=0,
        pending=0,
    )


@pytest.mark.spec("O503", "O511")
@pytest.mark.parametrize(
    ("messages", "size", "allowed", "options", "text"),
    [
        (1_000_000, 984_000_000, 0, [], ""),
        (1_000_001, 1, 0, ["-max_msgs 0"], "above max_msgs, by default 1,000,000. Starting"),
        (
            1_000_000,
            984_000_001,
            0,
            ["-max_bytes 0"],
            "count as 1,024,000,001 bytes, above max_bytes, by default 1,024,000,000. Starting",
        ),
        (800, 107_200, 139_200, [], ""),
        (
            800,
            107_200,
            139_199,
            [],
            (
                "count as 139,200 bytes, above its max_bytes of 139,199 (a file store counts 40 more bytes per "
                "message). Starting"
            ),
        ),
    ],
)
def test_channels_above_the_limits_get_a_warning(messages, size, allowed, options, text):
    warnings, found = check_limits([report("foo", messages, size), report("bar", 1, 1)], {"foo": allowed})
    assert found == options
    assert len(warnings) == bool(text)
    assert text in "".join(warnings)


@pytest.mark.spec("O503")
def test_warning_for_files_notes_that_the_original_may_have_removed_the_excess():
    foo = [report("foo", 1_000_001, 1)]
    (of_files,), (of_rows,) = (check_limits(foo, limits)[0] for limits in ({}, {"foo": 0}))
    assert of_files == f"{of_rows}, as the original did if it had the same limits"


@pytest.mark.spec("B331")
def test_more_channels_than_max_channels_get_a_warning():
    channels = [report(f"c{number}", 1, 1) for number in range(101)]
    assert check_limits(channels[1:], {}) == ([], [])
    assert check_limits(channels, {}) == (
        ["101 channels exceed max_channels, by default 100"],
        ["-max_channels 0"],
    )
