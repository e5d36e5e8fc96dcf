"""The request that lists a server's channels and its `mirror` and `source` entries."""

from server.config.models.jetstream import JetStreamOptions
from tests.support.leader.data_requests import ask
from tests.support.leader.harness import leading


def test_names_arrive_in_pages() -> None:
    entries = tuple(f"{number:0200}" for number in range(3000))
    with leading(allow_data_requests=True, jetstream=JetStreamOptions(mirror=entries)) as leader:
        first = ask(leader, "read.server.names", kind="mirror")
        second = ask(leader, "read.server.names", kind="mirror", after=first["after"])
        assert ((*first["names"], *second["names"]), second["after"]) == (entries, 0)
        client = leader.client()
        for name in "ba":
            client.publish(name, 1)
        assert ask(leader, "read.server.names", kind="channels", after=1) == {"names": ["a"], "after": 0}
