"""A MySQL server that asks for the password as clear text gets it only if the data source allows that."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest

from store.errors import SourceError
from store.sql.mysql import MysqlSession
from store.sql.source import parse_source

CAPABILITIES = struct.pack("<HBHHB", 0xF7FF, 45, 2, 0xFF, 21)
GREETING = b"\x0a8.0.36\0%b12345678\0%b%b123456789012\0mysql_native_password\0" % (bytes(4), CAPABILITIES, bytes(10))


def packet(number, body):
    return len(body).to_bytes(3, "little") + bytes([number]) + body


def ask_for_password(listener, request):
    """Play a server that switches to another authentication plugin, and return the client's answer."""
    with listener.accept()[0] as connection:
        connection.sendall(packet(0, GREETING))
        connection.recv(4096)
        connection.sendall(packet(2, b"\xfe" + request))
        return connection.recv(4096)


@pytest.mark.spec("O563")
@pytest.mark.parametrize("switch", [b"mysql_clear_password\0", b"dialog\0\x04Password: "])
@pytest.mark.parametrize(("query", "is_sent"), [("", False), ("?allowCleartextPasswords=true", True)])
def test_password_is_sent_as_clear_text_only_if_allowed(switch, query, is_sent):
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        answer = pool.submit(ask_for_password, listener, switch)
        source = parse_source("mysql", f"nss:hunter2@tcp(127.0.0.1:{listener.getsockname()[1]})/nss{query}")
        with pytest.raises(pymysql.err.OperationalError) as failure:
            MysqlSession(source)

    assert (b"hunter2" in answer.result()) == is_sent
    assert ("add allowCleartextPasswords=true" in MysqlSession.reason(failure.value)) != is_sent


def test_other_values_of_the_parameter_are_refused():
    with pytest.raises(SourceError, match="invalid bool value: yes"):
        parse_source("mysql", "nss@/nss?allowCleartextPasswords=yes")
