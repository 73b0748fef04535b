"""The notebook's cells count exactly, in a real kernel."""

import threading
from contextlib import closing
from importlib import import_module
from pathlib import Path
from typing import Any

from tests.hosts.driver import FILES, TIMEOUT, Project, reload_under_load


class Notebook:
    def __init__(self, directory: Path) -> None:
        self.kernel = import_module("jupyter_client").KernelManager()
        self.kernel.start_kernel(cwd=directory)
        # A notebook runs one cell at a time.
        self._turn = threading.RLock()
        self._connect()

    def _connect(self) -> None:
        self.client = self.kernel.client()
        self.client.start_channels()
        self.client.wait_for_ready(TIMEOUT)

    def run(self, cell: str) -> str:
        """Run a cell, and return its value as the notebook shows it."""
        messages: list[Any] = []
        with self._turn:
            reply = self.client.execute_interactive(
                cell, timeout=TIMEOUT, output_hook=messages.append
            )
        assert reply["content"]["status"] == "ok", reply["content"]
        values = [each for each in messages if each["msg_type"] == "execute_result"]
        return "".join(each["content"]["data"]["text/plain"] for each in values)

    def start_node(self) -> None:
        self.run(FILES["In [1]"])

    def count(self, key: str) -> int:
        return int(self.run(FILES["In [2]"].replace("first", key)))

    def restart(self, *, now: bool) -> None:
        with self._turn:
            self.client.stop_channels()
            self.kernel.restart_kernel(now=now)
            self._connect()
            self.start_node()

    def close(self) -> None:
        self.client.stop_channels()
        self.kernel.shutdown_kernel()


def test_notebook_counts_exactly_through_a_rerun_a_restart_and_a_kill(tmp_path: Path) -> None:
    with Project(tmp_path) as project, closing(Notebook(tmp_path)) as notebook:
        notebook.start_node()
        reloads = [
            notebook.start_node,
            lambda: notebook.restart(now=False),
            lambda: notebook.restart(now=True),
        ]
        reload_under_load(project, [notebook.count], reloads)
