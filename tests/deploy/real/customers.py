"""The customers and the warehouse of the order service. This program runs in a pod.

The customers order through the service, and never repeat a request, so that no failure is hidden.
`GET /report` returns what they have seen. `GET /audit` first pauses them and reads all orders.
`GET /resume` lets them go on.
"""

import itertools
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final

import httpx

CUSTOMERS: Final = ["ann", "bob"]
#: Each request has its own connection, so that the service picks a pod each time.
http = httpx.Client(
    base_url="http://orders", timeout=30, limits=httpx.Limits(max_keepalive_connections=0)
)
is_running = threading.Event()
in_flight = {customer: threading.Lock() for customer in CUSTOMERS}
confirmed: list[Any] = []
failures: list[str] = []
durations: list[float] = []
delivered: set[int] = set()


def order_forever(customer: str) -> None:
    for count in itertools.count():
        time.sleep(0.4)
        is_running.wait()
        with in_flight[customer]:
            if is_running.is_set():
                started_at = time.monotonic()
                order_and_read_back(customer, f"item-{count}")
                durations.append(time.monotonic() - started_at)


def order_and_read_back(customer: str, item: str) -> None:
    try:
        reply = http.post(
            f"/customers/{customer}/orders", json={"item": item}, headers={"Idempotency-Key": item}
        )
        order = reply.raise_for_status().json()
        confirmed.append(order)
        http.get(f"/orders/{order['number']}").raise_for_status()
    except httpx.HTTPStatusError as error:
        failures.append(f"{time.strftime('%X')} {error.request}: {error.response.text}")
    except httpx.TransportError as error:
        failures.append(f"{time.strftime('%X')} {error.request}: {error!r}")


def pause_and_read_orders() -> list[Any]:
    is_running.clear()
    orders: list[Any] = []
    for customer in CUSTOMERS:
        with in_flight[customer]:
            after = 0
            while after is not None:
                reply = http.get(f"/customers/{customer}/orders", params={"after": after})
                page = reply.raise_for_status().json()
                orders += page["orders"]
                after = page["after"]
    return orders


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        delivered.add(order["number"])
        self.send_response_only(204)
        self.end_headers()

    def do_GET(self) -> None:
        if self.path == "/resume":
            is_running.set()
        report = {
            "stored": pause_and_read_orders() if self.path == "/audit" else [],
            "confirmed": list(confirmed),
            "failures": list(failures),
            "slowest": max(durations, default=0),
            "delivered": list(delivered),
        }
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(report).encode())


if __name__ == "__main__":
    for name in CUSTOMERS:
        threading.Thread(target=order_forever, args=[name], daemon=True).start()
    ThreadingHTTPServer(("", 8000), Handler).serve_forever()
