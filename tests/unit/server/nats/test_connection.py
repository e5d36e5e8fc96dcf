"""The NATS connection, with a scripted server. tests/integration/nats/test_connection.py uses a real one."""

import asyncio
import logging
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from server.errors import NatsUnavailableError, ProtocolError
from server.nats.address import Login
from server.nats.connection import (
    CLOSE_TIMEOUT_S,
    FIRST_PONG_S,
    MISSED_PINGS_MAX,
    PING_INTERVAL_S,
    RECONNECT_WAIT_S,
    UNRESPONSIVE_S,
)
from server.nats.dial import NO_SERVERS, Security
from tests.support.clocks.steady_loop import steady_loop
from tests.support.network.ports import HOST, free_port
from tests.unit.server.nats.harness import Recorder, ScriptedServer


@pytest_asyncio.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as fake:
        yield fake


def tasks_of_connections() -> int:
    """Count the running tasks of the connections under test and of their library clients."""
    names = [task.get_coro().__qualname__ for task in asyncio.all_tasks()]
    return sum(name.startswith(("NatsConnection.", "Client.", "_Client.")) for name in names)


@pytest.mark.asyncio
async def test_subscriptions_are_written_before_on_connected_is_called() -> None:
    async with ScriptedServer() as server:
        recorder = Recorder(server.url, on_connected=lambda connection: connection.write((b"PUB x 0\r\n\r\n",)))
        first = recorder.connection.subscribe("a.>")
        second = recorder.connection.subscribe("b")
        async with recorder as connection:
            expected = b"SUB a.> %d\r\nSUB b %d\r\nPING\r\nPUB x 0\r\n\r\n" % (first, second)
            await server.changes.until(lambda: server.sessions[0].received == expected)
            connection.unsubscribe(first)
            third = connection.subscribe("c")
            (await server.session(0)).close()
            await recorder.reconnected()
            session = await server.session(1)
            expected = b"SUB b %d\r\nSUB c %d\r\nPING\r\nPUB x 0\r\n\r\n" % (second, third)
            await server.changes.until(lambda: session.received == expected)
    assert len({first, second, third}) == 3


@pytest.mark.asyncio
async def test_subscribe_while_connected_is_written_at_once() -> None:
    async with ScriptedServer() as server, Recorder(server.url) as connection:
        sid = connection.subscribe("late")
        connection.unsubscribe(sid)
        await connection.barrier()
        assert b"SUB late %d\r\nUNSUB %d\r\nPING\r\n" % (sid, sid) in server.sessions[0].received
        with pytest.raises(KeyError):
            connection.unsubscribe(sid)


@pytest.mark.asyncio
async def test_data_received_with_the_handshake_is_delivered_after_on_connected(server: ScriptedServer) -> None:
    server.after_pong = b'INFO {"max_payload": 77}\r\nMSG s 1 2\r\nhi\r\n'
    recorder = Recorder(server.url, on_connected=lambda _: recorder.events.append(f"{len(recorder.messages)} messages"))
    async with recorder as connection:
        await recorder.until(lambda: recorder.messages)
        assert recorder.events == ["connected", "0 messages"]
        assert recorder.messages == [(b"MSG s 1 2", b"hi")]
        assert connection.max_payload == 77


@pytest.mark.asyncio
async def test_pings_are_answered() -> None:
    async with ScriptedServer() as server, Recorder(server.url):
        session = await server.session(0)
        session.send(b"PING\r\n")
        await server.changes.until(lambda: b"PONG\r\n" in session.received)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"WHAT IS THIS\r\n", "unknown line: b'WHAT IS THIS'"),
        (b"INFO {\r\n", "INFO line does not contain a JSON object"),
        (b"-ERR 'Maximum Connections Exceeded'\r\n", "nats: Maximum Connections Exceeded"),
        (b"-ERR 'Stale Connection'\r\n", "nats: Stale Connection"),
        (b"-ERR 'Authorization Violation'\r\n", "nats: Authorization Violation"),
    ],
)
async def test_invalid_line_or_fatal_error_causes_a_reconnect(
    sent: bytes, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            (await server.session(0)).send(sent)
            await recorder.reconnected()
            await connection.barrier()
    assert len(server.sessions) == 2
    assert reason in recorder.events[1]
    assert reason in caplog.text


@pytest.mark.asyncio
async def test_parser_exception_is_logged_and_causes_a_reconnect(caplog: pytest.LogCaptureFixture) -> None:
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            await connection.barrier()
            recorder.failures.append(ZeroDivisionError("bug"))
            (await server.session(0)).send(b"+OK\r\n")
            await recorder.reconnected()
            await connection.barrier()
    assert "disconnected: ZeroDivisionError: bug" in recorder.events
    assert "Traceback" in caplog.text


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_non_fatal_error_is_logged_once_and_keeps_the_connection(caplog: pytest.LogCaptureFixture) -> None:
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            session = await server.session(0)
            session.send(b"".join(b"-ERR 'Permissions Violation for Publish to \"s.%d\"'\r\n" % n for n in range(5)))
            session.send(b"MSG a 1 0\r\n\r\n")
            await recorder.until(lambda: recorder.messages)
            assert connection.is_connected
    (line,) = [record.getMessage() for record in caplog.records]
    assert line == (
        "Asynchronous error on connection _NSS-test-general, subject s.0: "
        'nats: Permissions Violation for Publish to "s.0"'
    )


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_denied_subscription_is_retried_until_it_is_permitted(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="server")
    refusal = b"-ERR 'Permissions Violation for Subscription to \"%b\"'\r\n"
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            for subject in ("a", "b", "c"):
                connection.subscribe(subject)
            await connection.barrier()
            assert connection.refusal == ""
            session = server.sessions[0]
            session.answers_pings = False  # the PONG must follow the refusals
            session.send(refusal % b"a" + refusal % b"b" + refusal % b"gone" + b"MSG c 3 0\r\n\r\n")
            await recorder.until(lambda: recorder.messages)
            assert connection.refusal == 'Permissions Violation for Subscription to "a"'
            steady_loop().now_s += FIRST_PONG_S
            await server.changes.until(lambda: session.received.count(b"PING") == 3)
            session.send(refusal % b"b" + b"PONG\r\nMSG a 1 0\r\n\r\n")
            await recorder.until(lambda: len(recorder.messages) == 2)
            assert connection.refusal == 'Permissions Violation for Subscription to "b"'
            steady_loop().now_s += PING_INTERVAL_S
            await server.changes.until(lambda: session.received.count(b"PING") == 4)
            connection.unsubscribe(2)
            assert connection.refusal == ""
            session.answers_pings = True
            session.send(b"PONG\r\n")
            steady_loop().now_s += PING_INTERVAL_S
            await server.changes.until(lambda: session.received.count(b"PING") == 5)
            assert [session.received.count(b"SUB %b " % subject) for subject in (b"a", b"b", b"c")] == [2, 3, 1]
    told = [record.getMessage() for record in caplog.records]
    assert [line.partition(": nats")[0] for line in told] == [
        *(f"Asynchronous error on connection _NSS-test-general, subject {subject}" for subject in ("a", "b", "gone")),
        'connection "_NSS-test-general" may now subscribe to "a"',
    ]


@pytest.mark.spec("O244")
@pytest.mark.parametrize(
    ("refusal", "permission"),
    [
        (b"-ERR 'maximum subscriptions exceeded'\r\n", 'subscribe to ">"'),
        (b"-ERR 'Permissions Violation for Publish to \"answers\"'\r\n", 'publish to "answers"'),
    ],
)
@pytest.mark.asyncio
async def test_wait_permitted_blocks_while_a_permission_is_denied(
    refusal: bytes, permission: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="server")
    async with ScriptedServer() as server:
        recorder = Recorder(server.url, answers_on="answers")
        async with recorder as connection:
            connection.subscribe("a")
            await connection.wait_permitted()
            session = server.sessions[0]
            session.answers_pings = False
            permitted = asyncio.create_task(connection.wait_permitted())
            await server.changes.until(lambda: session.received.count(b"PING") == 3)
            session.send(refusal * 2 + b"PONG\r\nMSG a 1 0\r\n\r\n")
            await recorder.until(lambda: recorder.messages)
            for pings in (4, 5):
                assert connection.refusal.encode() in refusal
                assert not permitted.done()
                before = len(session.received)
                steady_loop().now_s += PING_INTERVAL_S
                await server.changes.until(lambda pings=pings: session.received.count(b"PING") == pings)
                assert b"PUB answers 0\r\n\r\n" in session.received[before:]
                assert (b"SUB a 1\r\n" in session.received[before:]) == (b"maximum" in refusal)
                session.answers_pings = pings == 5
                session.send(refusal * (pings == 4) + b"PONG\r\n")
            await asyncio.wait_for(permitted, 10)
            session.send(refusal)
            await recorder.until(lambda: connection.refusal)
            permitted = asyncio.create_task(connection.wait_permitted())
            session.close()
            await asyncio.wait_for(permitted, 10)
            assert len(server.sessions) == 2
    told = [record.getMessage() for record in caplog.records]
    assert [line.partition(" ")[0] for line in told].count("Asynchronous") == 2
    assert told.count(f'connection "_NSS-test-general" may now {permission}') == 1


@pytest.mark.asyncio
async def test_barriers_are_released_in_order_by_their_pongs(server: ScriptedServer) -> None:
    server.answers_pings = False
    async with Recorder(server.url) as connection:
        session = await server.session(0)
        connection.write((b"PUB a 1\r\nx\r\n",))
        done: list[int] = []
        barriers = [asyncio.create_task(connection.barrier()) for _ in range(2)]
        for number, barrier in enumerate(barriers):
            barrier.add_done_callback(lambda _, number=number: done.append(number))
        await server.changes.until(lambda: session.received.count(b"PING") == 3)
        assert session.received == b"PING\r\nPUB a 1\r\nx\r\nPING\r\nPING\r\n"
        session.send(b"PONG\r\n")  # answers the connection's own first PING
        session.send(b"PONG\r\n")
        await asyncio.wait_for(barriers[0], 10)
        assert done == [0]
        session.send(b"PONG\r\n")
        await asyncio.wait_for(barriers[1], 10)
        assert done == [0, 1]
        session.close()  # otherwise closing would wait for a PONG


@pytest.mark.asyncio
async def test_pong_of_a_cancelled_barrier_does_not_release_the_next_one(server: ScriptedServer) -> None:
    server.answers_pings = False
    async with Recorder(server.url) as connection:
        session = await server.session(0)
        given_up = asyncio.create_task(connection.barrier())
        await server.changes.until(lambda: session.received.count(b"PING") == 2)
        given_up.cancel()
        second = asyncio.create_task(connection.barrier())
        await server.changes.until(lambda: session.received.count(b"PING") == 3)
        session.send(b"PONG\r\nPONG\r\nPING\r\n")
        await server.changes.until(lambda: b"PONG" in session.received)
        assert not second.done()
        session.send(b"PONG\r\n")
        await asyncio.wait_for(second, 10)
        session.close()  # otherwise closing would wait for a PONG


@pytest.mark.parametrize("speaks", [True, False])
@pytest.mark.asyncio
async def test_shutdown_abandons_an_unresponsive_server_but_not_a_busy_one(speaks: bool) -> None:
    async with ScriptedServer() as server, Recorder(server.url) as connection:
        session = await server.session(0)
        session.answers_pings = False
        connection.shorten_timeouts()
        barrier = asyncio.create_task(connection.barrier())
        for pings in range(3, 3 + MISSED_PINGS_MAX):
            await server.changes.until(lambda pings=pings: session.received.count(b"PING") == pings)
            if speaks:
                session.send(b"PING\r\n")
                await server.changes.until(lambda pings=pings: session.received.count(b"PONG") == pings - 2)
            steady_loop().now_s += CLOSE_TIMEOUT_S / MISSED_PINGS_MAX
        session.send(b"PONG\r\n" * 3 * speaks)
        (error,) = await asyncio.wait_for(asyncio.gather(barrier, return_exceptions=True), 10)
        assert isinstance(error, NatsUnavailableError) != speaks
        session.close()  # otherwise closing would wait for a PONG


@pytest.mark.asyncio
async def test_barrier_fails_when_the_connection_is_lost(server: ScriptedServer) -> None:
    server.answers_pings = False
    recorder = Recorder(server.url)
    async with recorder as connection:
        given_up, barrier = (asyncio.create_task(connection.barrier()) for _ in range(2))
        session = await server.session(0)
        await server.changes.until(lambda: session.received.count(b"PING") == 3)
        given_up.cancel()
        session.close()
        with pytest.raises(NatsUnavailableError):
            await asyncio.wait_for(barrier, 10)
        assert not connection.is_connected
        with pytest.raises(NatsUnavailableError):
            await connection.barrier()


@pytest.mark.spec("B236")
@pytest.mark.asyncio
async def test_writes_while_down_are_dropped_and_never_replayed(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        (await server.session(0)).close()
        await recorder.until(lambda: not connection.is_connected)
        assert connection.write((b"PUB stale 0\r\n\r\n",)) is False
        assert not connection.is_writable
        await recorder.reconnected()
        assert connection.write((b"PUB ", b"fresh 0\r\n\r\n")) is True
        await connection.barrier()
        assert b"PUB fresh 0\r\n\r\n" in server.sessions[1].received
        assert b"stale" not in server.sessions[1].received


@pytest.mark.asyncio
async def test_connection_is_unwritable_while_the_server_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.nats.connection.WRITE_BUFFER_MAX", 32 << 20)
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            await connection.barrier()
            session = server.sessions[0]
            session.reads.clear()
            chunk = b"x" * (4 << 20)
            written = 2
            for _ in range(written):  # not more than the high-water mark, wherever the bytes are
                connection.write((chunk,))
            assert connection.is_writable
            while connection.write((chunk,)):
                written += 1
            assert not connection.is_writable
            assert connection.is_connected
            assert written >= 8
            session.reads.set()
            await recorder.until(lambda: "writable" in recorder.events)
            assert connection.is_writable


@pytest.mark.asyncio
async def test_reading_stays_paused_across_a_reconnect(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        (await server.session(0)).close()
        await recorder.until(lambda: not connection.is_connected)
        connection.pause_reading()
        await recorder.reconnected()
        session = await server.session(1)
        session.send(b"MSG a 1 0\r\n\r\n")
        for number in range(3):  # gives the loop time to read, should it try
            connection.write((b"PUB probe.%d 0\r\n\r\n" % number,))
            await server.changes.until(lambda number=number: b"probe.%d" % number in session.received)
        assert recorder.messages == []
        connection.resume_reading()
        await recorder.until(lambda: recorder.messages)
        connection.pause_reading()
        session.send(b"MSG b 1 0\r\n\r\n")
        connection.write((b"PUB probe.x 0\r\n\r\n",))
        await server.changes.until(lambda: b"probe.x" in session.received)
        assert len(recorder.messages) == 1


@pytest.mark.asyncio
async def test_server_is_not_considered_stale_while_reading_is_paused(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        await connection.barrier()
        connection.pause_reading()
        session = server.sessions[0]
        steady_loop().now_s += FIRST_PONG_S
        for pings in range(3, 3 + 2 * MISSED_PINGS_MAX):
            await server.changes.until(lambda pings=pings: session.received.count(b"PING") == pings)
            steady_loop().now_s += PING_INTERVAL_S
        assert connection.is_connected
        assert recorder.events == ["connected"]


@pytest.mark.asyncio
async def test_reconnect_tries_configured_and_announced_servers() -> None:
    async with ScriptedServer() as announced:
        async with ScriptedServer() as first:
            first.info["connect_urls"] = [f"{HOST}:{announced.port}"]
            recorder = Recorder(f"nats://{HOST}:{free_port()}", first.url)
            connection = await recorder.__aenter__()
            assert connection.connected_url == first.url
        await recorder.reconnected()
        assert connection.connected_url == announced.url
        await connection.close()


@pytest.mark.spec("O241")
@pytest.mark.asyncio
async def test_first_connection_is_not_retried() -> None:
    recorder = Recorder(f"nats://u:secret@{HOST}:{free_port()}", f"nats://{HOST}:{free_port()}")
    with pytest.raises(NatsUnavailableError) as caught:
        await recorder.connection.connect()
    assert str(caught.value) == NO_SERVERS == "nats: no servers available for connection"
    assert len(caught.value.reasons) == 2
    assert "secret" not in repr(caught.value.reasons)
    assert recorder.events == []
    await recorder.connection.close()


@pytest.mark.asyncio
async def test_first_connection_reports_the_servers_refusal(server: ScriptedServer) -> None:
    server.pong = b"-ERR 'Authorization Violation'\r\n"
    recorder = Recorder(f"nats://{HOST}:{free_port()}", server.url)
    with pytest.raises(NatsUnavailableError, match=r"^nats: Authorization Violation$"):
        await recorder.connection.connect()


@pytest.mark.spec("O243")
@pytest.mark.asyncio
async def test_log_redacts_the_credentials(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, logger="server")
    async with ScriptedServer() as server:
        recorder = Recorder(
            f"nats://bob:secret@{HOST}:{server.port}", security=Security(login=Login(user="carl", password="hidden"))
        )
        expected = [
            'connection "_NSS-test-general" has been disconnected: EOF',
            f'connection "_NSS-test-general" reconnected to NATS Server at "nats://[REDACTED]@{HOST}:{server.port}"',
        ]
        async with recorder as connection:
            await connection.barrier()
            (await server.session(0)).close()
            await recorder.reconnected()
    lines = [record.getMessage() for record in caplog.records if record.name.startswith("server")]
    assert lines == expected
    assert not {"bob", "secret", "carl", "hidden"} & set(caplog.text.replace(":", " ").split())


@pytest.mark.spec("O243")
@pytest.mark.asyncio
async def test_reconnect_attempts_are_a_quarter_of_a_second_apart(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        await connection.barrier()
        steady_loop().is_clock_stopped = True
        server.sessions[0].close()
        await recorder.until(lambda: not connection.is_connected)
        for _ in range(5):  # other clients can connect meanwhile
            reader, writer = await asyncio.open_connection(HOST, server.port)
            await reader.readline()
            writer.close()
        assert len(server.sessions) == 1
        steady_loop().now_s += RECONNECT_WAIT_S
        await recorder.reconnected()
        assert len(server.sessions) == 2


@pytest.mark.spec("O1085")
@pytest.mark.parametrize("is_announced", [False, True])
@pytest.mark.asyncio
async def test_connection_moves_to_another_server_at_once_but_does_not_spin(is_announced: bool) -> None:
    async with ScriptedServer() as one, ScriptedServer() as two:
        if is_announced:
            one.info["connect_urls"] = [f"{HOST}:{two.port}"]
        recorder = Recorder(one.url) if is_announced else Recorder(one.url, two.url)
        async with recorder as connection:
            await connection.barrier()
            first, other = (one, two) if one.sessions else (two, one)
            lost_s = steady_loop().time()
            first.sessions[0].close()
            await recorder.reconnected()
            moved_s = steady_loop().time()
            assert moved_s - lost_s < RECONNECT_WAIT_S
            assert connection.connected_url == other.url

            await connection.barrier()
            other.sessions[0].close()
            await recorder.reconnected(2)
            assert steady_loop().time() - lost_s >= RECONNECT_WAIT_S
            assert connection.connected_url == first.url


@pytest.mark.spec("O1085")
@pytest.mark.asyncio
async def test_moved_connection_sends_replies_at_once_but_delivers_only_after_clients_could_follow() -> None:
    async with ScriptedServer() as one, ScriptedServer() as two:
        recorder = Recorder(one.url, two.url)
        async with recorder as connection:
            await connection.barrier()
            assert connection.is_writable
            (one.sessions or two.sessions)[0].close()
            await recorder.reconnected()
            assert connection.write((b"PUB reply 0\r\n\r\n",))

            steady_loop().now_s += RECONNECT_WAIT_S * 0.8
            await connection.barrier()
            assert not connection.is_writable
            assert "writable" not in recorder.events

            steady_loop().now_s += RECONNECT_WAIT_S * 0.2
            await recorder.until(lambda: "writable" in recorder.events)
            assert connection.is_writable


@pytest.mark.asyncio
async def test_unresponsive_server_is_dropped_after_missed_pings(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        await connection.barrier()
        session = server.sessions[0]
        steady_loop().now_s += FIRST_PONG_S
        await server.changes.until(lambda: session.received.count(b"PING") == 3)
        await connection.barrier()
        session.answers_pings = False
        steady_loop().now_s += UNRESPONSIVE_S
        assert not connection.is_unresponsive
        for pings in range(5, 5 + MISSED_PINGS_MAX):
            assert connection.is_connected
            steady_loop().now_s += PING_INTERVAL_S
            await server.changes.until(lambda pings=pings: session.received.count(b"PING") == pings)
            assert connection.is_unresponsive == (pings > 5)  # the first unanswered ping has only just been sent
        steady_loop().now_s += PING_INTERVAL_S
        await recorder.until(lambda: "disconnected: nats: stale connection" in recorder.events)
        await recorder.reconnected()
        assert not connection.is_unresponsive


@pytest.mark.asyncio
async def test_connection_reconnects_if_nats_sends_nothing_after_the_handshake(server: ScriptedServer) -> None:
    """A disconnect can go unnoticed while the NATS client library hands the socket over to this project's code."""
    server.answers_pings = False
    recorder = Recorder(server.url)
    async with recorder:
        server.answers_pings = True  # in the next session
        steady_loop().now_s += FIRST_PONG_S
        await recorder.reconnected()


@pytest.mark.asyncio
async def test_close_flushes_buffered_data_and_is_idempotent(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    connection = await recorder.__aenter__()
    payload = b"x" * (2 << 20)
    connection.write((b"PUB last %d\r\n" % len(payload), payload, b"\r\n"))
    await connection.close()
    await connection.close()
    session = await server.session(0)
    await server.changes.until(lambda: session.received.endswith(b"x\r\nPING\r\n"))
    assert recorder.events == ["connected", "closed: closed"]
    assert connection.write((b"x",)) is False
    assert tasks_of_connections() == 0


@pytest.mark.asyncio
async def test_reconnects_do_not_leak_tasks(server: ScriptedServer) -> None:
    recorder = Recorder(server.url)
    async with recorder as connection:
        await connection.barrier()
        before = tasks_of_connections()
        for times in (1, 2):
            server.sessions[-1].close()
            await recorder.reconnected(times)
            await connection.barrier()
        assert tasks_of_connections() == before > 0


@pytest.mark.asyncio
async def test_close_while_reconnecting_stops_the_attempts() -> None:
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        connection = await recorder.__aenter__()
    await recorder.until(lambda: not connection.is_connected)
    await asyncio.wait_for(connection.close(), 10)
    assert recorder.events[-1] == "closed: closed"


@pytest.mark.asyncio
async def test_exception_in_a_callback_closes_the_connection_and_notifies_the_owner(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with ScriptedServer() as server:

        def fail_second_time(_: object) -> None:
            if recorder.events.count("connected") == 2:
                raise ZeroDivisionError("bug")

        recorder = Recorder(server.url, on_connected=fail_second_time)
        async with recorder:
            (await server.session(0)).close()
            await recorder.until(lambda: recorder.events[-1].startswith("closed"))
    assert recorder.events[-1] == "closed: ZeroDivisionError: bug"
    assert "will not reconnect" in caplog.text


@pytest.mark.asyncio
async def test_unknown_control_line_raises_to_the_parser() -> None:
    async with ScriptedServer() as server, Recorder(server.url) as connection:
        with pytest.raises(ProtocolError):
            connection.on_control(b"HELLO")
