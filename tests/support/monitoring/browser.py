"""Drives a headless Chromium over its DevTools protocol: opens pages, inspects them and presses keys.

All console messages and requests of a page are recorded, so that a test can assert that something did not happen.
"""

import asyncio
import base64
import itertools
import json
import os
import shutil
import signal
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import aiohttp

PROGRAM: Final = shutil.which("chromium")
"""The path of the browser, or None if it is not installed."""

DEADLINE_S: Final = 60.0
POLL_S: Final = 0.05

_OPTIONS: Final = (
    "--headless=new",
    "--remote-debugging-port=0",
    "--disable-back-forward-cache",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--disable-features=InitialWebUI,WebUIOmniboxPopup,WebUIOmniboxAimPopup",  # the window's own pages
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
)

_KEYS: Final = {"Tab": 9, "Enter": 13, " ": 32}


class PageError(Exception):
    """A script in the page failed, or a condition did not become true in time."""


class Browser:
    """A headless Chromium with an empty profile. Use it as an async context manager."""

    def __init__(self) -> None:
        self._profile = Path(tempfile.mkdtemp(prefix="streaming-browser-"))
        self._process: asyncio.subprocess.Process
        self._session: aiohttp.ClientSession
        self._page: Page | None = None
        self._address = ""

    async def __aenter__(self) -> Self:
        assert PROGRAM is not None
        sandbox = ("--no-sandbox",) if os.geteuid() == 0 else ()
        self._process = await asyncio.create_subprocess_exec(
            PROGRAM,
            *_OPTIONS,
            *sandbox,
            f"--user-data-dir={self._profile}",
            "about:blank",
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
            start_new_session=True,
        )
        self._session = aiohttp.ClientSession()
        try:
            self._address = f"127.0.0.1:{await self._port()}"
        except BaseException:
            await self._end()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._end()

    async def open(
        self, url: str, *, width: int = 1280, height: int = 900, features: Mapping[str, str] | None = None
    ) -> Page:
        """Open `url` in the only tab. `features` sets media features, such as prefers-color-scheme."""
        if self._page is None:  # a new tab for each page would cost a second of CPU time
            async with self._session.put(f"http://{self._address}/json/new?about:blank") as answer:
                target = await answer.json()
            self._page = Page(await self._session.ws_connect(target["webSocketDebuggerUrl"], max_msg_size=0))
            for domain in ("Page", "Runtime", "Log", "Network"):
                await self._page.call(f"{domain}.enable")
        page = self._page
        await page.run("window.isPrevious = true")
        await page.resize(width, height)
        media = [{"name": name, "value": value} for name, value in (features or {}).items()]
        await page.call("Emulation.setEmulatedMedia", features=media)
        await page.call("Page.navigate", url=url)
        await page.until("document.readyState === 'complete' && !window.isPrevious")
        return page

    async def _port(self) -> int:
        """Wait for the browser to listen, and return the port that it has written to a file."""
        told = self._profile / "DevToolsActivePort"
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with suppress(OSError, ValueError, IndexError):
                    return int(told.read_text().split("\n")[0])
                assert self._process.returncode is None, "chromium has ended"
                await asyncio.sleep(POLL_S)

    async def _end(self) -> None:
        if self._page is not None:
            await self._page.close()
        await self._session.close()
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        await self._process.wait()
        shutil.rmtree(self._profile, ignore_errors=True)


class Page:
    """A browser tab, which records the console errors and the requests of its current page."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self.complaints: list[str] = []
        """Errors and warnings of the console, uncaught exceptions, and violations of the page's policy."""
        self.requests: list[str] = []
        """The URLs that the page requested, in order."""
        self._reading = asyncio.create_task(self._read(), name="browser page")

    async def call(self, method: str, **arguments: object) -> dict[str, Any]:
        """Send one DevTools command and return its result. Raises PageError."""
        number = next(self._numbers)
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": arguments})
        async with asyncio.timeout(DEADLINE_S):
            reply = await answer
        if "error" in reply:
            raise PageError(f"{method}: {reply['error']['message']}")
        return reply["result"]

    async def run(self, script: str) -> Any:
        """Evaluate an expression in the page and return its value. A promise is awaited."""
        reply = await self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in reply:
            raise PageError(f"{script}: {reply['exceptionDetails']['exception'].get('description')}")
        return reply["result"].get("value")

    async def until(self, script: str, accept: Callable[[Any], bool] = bool) -> Any:
        """Poll an expression until `accept` holds, and return its value. Raises PageError at the deadline."""
        deadline = asyncio.get_running_loop().time() + DEADLINE_S
        while not accept(found := await self.run(script)):
            if asyncio.get_running_loop().time() > deadline:
                raise PageError(f"{script} is still {found!r}; complaints: {self.complaints}")
            await asyncio.sleep(POLL_S)
        return found

    async def resize(self, width: int, height: int = 900) -> None:
        """Set the size of the viewport. A narrow one behaves like a phone's."""
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )

    async def press(self, key: str) -> None:
        """Press one key, such as Tab, Enter or space."""
        text = {"Enter": "\r", " ": " "}.get(key, "")
        event = {"key": key, "windowsVirtualKeyCode": _KEYS[key], "text": text}
        await self.call("Input.dispatchKeyEvent", type="keyDown" if text else "rawKeyDown", **event)
        await self.call("Input.dispatchKeyEvent", type="keyUp", **event)

    async def type(self, text: str) -> None:
        await self.call("Input.insertText", text=text)

    async def screenshot(self, path: Path, *, whole: bool = False) -> None:
        """Take a PNG screenshot of the viewport or of the whole page."""
        reply = await self.call("Page.captureScreenshot", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(reply["data"]))

    async def close(self) -> None:
        self._reading.cancel()
        await asyncio.wait((self._reading,))
        await self._socket.close()

    async def _read(self) -> None:
        """Read command responses and page events until the socket closes."""
        async for message in self._socket:
            told = json.loads(message.data)
            if "id" in told:
                self._waiting.pop(told["id"]).set_result(told)
                continue
            detail = told["params"]
            match told["method"]:
                case "Page.frameNavigated":
                    self.complaints, self.requests = [], [detail["frame"]["url"]]
                case "Runtime.exceptionThrown":
                    self.complaints.append(str(detail["exceptionDetails"]))
                case "Runtime.consoleAPICalled" if detail["type"] in ("error", "warning", "assert"):
                    self.complaints.append(str(detail["args"]))
                case "Log.entryAdded" if detail["entry"]["level"] in ("error", "warning"):
                    self.complaints.append(str(detail["entry"]))
                case "Network.requestWillBeSent":
                    self.requests.append(detail["request"]["url"])
