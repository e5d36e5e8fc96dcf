"""Serves the console to browser tests, directly or through a proxy, and operates its overview."""

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from aiohttp import ClientSession, web

from server.config.models.model import Options
from server.monitoring.service import Monitoring
from store.machine.state import State
from tests.support.monitoring.browser import Page
from tests.support.monitoring.console_page import PATH
from tests.support.monitoring.source import MonitoringSource
from tests.support.network.ports import HOST
from tests.unit.server.monitoring.http_harness import open_port

STATUS = "document.getElementById('status').innerText"
RANGE = "document.querySelector('#channels nav span').innerText"


@asynccontextmanager
async def serving(
    state: State, port: int = -1, shown: Options | None = None, source: MonitoringSource | None = None
) -> AsyncIterator[str]:
    """Serve the monitoring port of a node with this state. `shown` overrides the options that its endpoints report."""
    options = Options(cluster_id="orders", host=HOST, http_port=port, nats_urls=("nats://h:1",))
    monitoring = Monitoring(options, source or MonitoringSource(state, shown or options), None)
    opened, accepting = await open_port(HOST, port)
    monitoring.start()
    monitoring.serve(opened, accepting)
    try:
        yield opened.url + PATH
    finally:
        await monitoring.stop()


@asynccontextmanager
async def behind_a_password(url: str) -> AsyncIterator[str]:
    """Run a proxy that demands basic authentication, and yield its URL for `url`, with the credentials in it."""
    origin = url.removesuffix(PATH)

    async def forward(request: web.Request) -> web.StreamResponse:
        if request.headers.get("Authorization") != f"Basic {b64encode(b'user:password').decode()}":
            return web.Response(status=401, headers={"WWW-Authenticate": 'Basic realm="console"'})
        async with session.get(origin + request.raw_path.removeprefix("/stan"), allow_redirects=False) as answer:
            headers = {name: text for name, text in answer.headers.items() if name.startswith(("Content-", "Location"))}
            response = web.StreamResponse(status=answer.status, headers=headers)
            with suppress(ConnectionError):
                await response.prepare(request)
                async for data in answer.content.iter_any():
                    await response.write(data)
        return response

    app = web.Application()
    app.router.add_get("/stan/{path:.*}", forward)
    proxy = web.AppRunner(app, handler_cancellation=True)
    await proxy.setup()
    async with ClientSession(auto_decompress=False) as session:
        try:
            await web.TCPSite(proxy, HOST, 0).start()
            yield f"http://user:password@{HOST}:{proxy.addresses[0][1]}/stan{PATH}"
        finally:
            await proxy.cleanup()


async def search(page: Page, text: str) -> None:
    """Replace the content of the search field."""
    await page.run("search.focus(), search.select()")
    await page.type(text)
