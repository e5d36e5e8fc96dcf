"""A client session that needs every NATS permission of an application."""

from tests.support.clients.raw_client import RawClient


async def use_everything(url: str, cluster_id: str) -> None:
    """Run a client through every kind of request, and send messages in both directions."""
    async with await RawClient.connect(url, "c", cluster_id=cluster_id) as client:
        plain = await client.subscribe("foo")
        durable = await client.subscribe("foo", durable_name="d")
        group = await client.subscribe("foo", queue_group="q")
        assert (plain.error, durable.error, group.error) == ("", "", "")
        for number in range(10):
            ack = await client.publish("foo", b"%d" % number)
            assert ack.error == ""
        for subscription in (plain, durable, group):
            assert [message.data for message in await subscription.take(10)] == [b"%d" % n for n in range(10)]
        assert (await client.ping()).error == ""
        assert (await client.close_subscription(durable)).error == ""
        assert (await client.unsubscribe(plain)).error == ""
