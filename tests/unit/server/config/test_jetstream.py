"""Options of mirrors in JetStream."""

import pytest

from server.config.jetstream import JetStreamOptions
from server.config.option_error import OptionError


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"mirror": ("orders..eu",)}, 'invalid channel to mirror "orders..eu"'),
        ({"source": ("orders",)}, 'invalid source "orders": expected a channel and a stream'),
        ({"source": ("orders.*=ORDERS",)}, "invalid source"),
        (
            {"mirror": ("orders.>", "orders.eu"), "source": ("orders.eu=X",)},
            'channel "orders.eu" cannot be mirrored and have a source',
        ),
        ({"replicas": 0}, "replicas of a stream must be 1 to 5, got 0"),
        ({"replicas": 6}, "replicas of a stream must be 1 to 5, got 6"),
        ({"prefix": "a b."}, "invalid mirror prefix"),
        ({"domain": "*"}, "invalid JetStream domain"),
    ],
)
def test_refusals(fields: dict[str, object], text: str) -> None:
    """Each names the value, and what is allowed."""
    with pytest.raises(OptionError) as caught:
        JetStreamOptions.model_validate(fields)
    assert text in str(caught.value)
