"""A web server that plays the part of a proxy or a load balancer."""

import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

from tests.support.network.ports import HOST


@contextmanager
def web_server(respond):
    """Yield the `host:port` of a server that answers with the status, headers and text from `respond(request)`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, headers, text = respond(self)
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            with suppress(ConnectionError):  # the client may need only the headers
                self.wfile.write(text.encode())

    with HTTPServer((HOST, 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{HOST}:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
