"""The Python client's protocol message definitions match the server's."""

import importlib.util

from server.protocol import stan_pb2
from tests.support.clients.builds import STAN_CLIENT


def test_client_and_server_fields_have_the_same_names_numbers_and_types() -> None:
    path = STAN_CLIENT / "stan" / "pb" / "protocol_pb2.py"
    specification = importlib.util.spec_from_file_location("client_protocol", path)
    assert specification is not None
    assert specification.loader is not None
    client = importlib.util.module_from_spec(specification)
    specification.loader.exec_module(client)
    for name, message in stan_pb2.DESCRIPTOR.message_types_by_name.items():
        kinds = {one.TYPE_ENUM: one.TYPE_INT32 for one in message.fields}
        expected = {one.name: (one.number, kinds.get(one.type, one.type)) for one in message.fields}
        found = {one.name: (one.number, one.type) for one in getattr(client, name).DESCRIPTOR.fields}
        assert found == expected, name
    for name, number in stan_pb2.StartPosition.items():
        assert getattr(client, name) == number
