"""The worker or the callers of a DBOS queue. Arguments: role, database URL, the queue's options as JSON.

DBOS is no dependency of the project, so this may run in another interpreter, which lacks mosaik.
"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any, Final

from bench.tasks.starts import SILENT, report_start

_CONNECTIONS: Final = 16


def _report(event: str, **fields: object) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


def _work(dbos: Any, url: str, options: dict[str, Any]) -> None:
    dbos.DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})
    dbos.DBOS.workflow(name="job")(report_start)  # A step would cost another transaction.
    dbos.DBOS.launch()
    dbos.DBOS.register_queue("jobs", **options)
    _report("ready")
    sys.stdin.read()


def _call(dbos: Any, url: str) -> None:
    client = dbos.DBOSClient(system_database_url=url, system_database_pool_size=_CONNECTIONS)

    def enqueue(port: int) -> tuple[float, float]:
        called = time.monotonic()
        client.enqueue({"queue_name": "jobs", "workflow_name": "job"}, port)
        return called, time.monotonic()

    def repeat(until: float) -> int:
        count = 1
        while enqueue(SILENT)[1] < until:
            count += 1
        return count

    def serve(request: dict[str, Any]) -> object:
        if request["op"] == "enqueue":
            return enqueue(request["port"])
        with ThreadPoolExecutor(request["callers"]) as threads:
            return sum(threads.map(repeat, [request["until"]] * request["callers"]))

    _report("ready")
    for request in map(json.loads, sys.stdin):
        _report("response", id=request["id"], result=serve(request))


if __name__ == "__main__":
    try:
        module = import_module("dbos")
    except ModuleNotFoundError:
        _report("missing")
        sys.stdin.read()
    else:
        if sys.argv[1] == "worker":
            _work(module, sys.argv[2], json.loads(sys.argv[3]))
        else:
            _call(module, sys.argv[2])
