"""The receiver of the webhooks, as a pytest plugin."""

import json
import threading
from collections.abc import Generator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest


class Warehouse:
    """While it is not open, a webhook hangs and is then dropped."""

    def __init__(self) -> None:
        self.received: dict[str, int] = {}  # the order's number by idempotency key
        self.dropped: set[str] = set()
        self.open = threading.Event()
        self.open.set()


@pytest.fixture
def warehouse(monkeypatch: pytest.MonkeyPatch) -> Generator[Warehouse]:
    state = Warehouse()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            key = self.headers["Idempotency-Key"]
            if state.open.is_set():
                state.received[key] = order["number"]
                self.send_response_only(204)
                self.end_headers()
            else:
                state.dropped.add(key)
                state.open.wait(60)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(100)
        monkeypatch.setenv("WAREHOUSE_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield state
        server.shutdown()
