"""The tests of the order book example fail for each of four bugs in its machine."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

#: A method that replaces the one of its name in ``book.py``.
BUGS = {
    "restore forgets": """
    def restore(self, chunks):
        super().restore(chunks)
        self.reset()
    """,
    "restore reverses a queue": """
    def restore(self, chunks):
        super().restore(chunks)
        self.queues["buy"].reverse()
    """,
    "snapshot reads the live state": """
    @copies_state
    def snapshot(self):
        for queue in self.queues.values():
            yield msgpack.encode(queue)
    """,
    "apply iterates over a set": """
    def apply(self, command, context):
        fills = super().apply(command, context)
        return [it for maker in {it.maker for it in fills} for it in fills if it.maker == maker]
    """,
}
_CRASH_TEST = "tests/test_book.py::test_no_order_is_lost_in_crashes[sqlite]"
_CHECK_MACHINE = "tests/test_book.py::test_generated_orders_never_cross_the_book"


@pytest.mark.campaign
@pytest.mark.parametrize(
    ("bug", "test", "report"),
    [
        pytest.param("restore forgets", _CRASH_TEST, "restore", id="forgets-crash"),
        pytest.param("restore reverses a queue", _CRASH_TEST, "restore", id="reverses-crash"),
        pytest.param("restore forgets", _CHECK_MACHINE, "restore", id="forgets-check"),
        pytest.param("restore reverses a queue", _CHECK_MACHINE, "restore", id="reverses-check"),
        pytest.param("snapshot reads the live state", _CHECK_MACHINE, "snapshot", id="live-check"),
        pytest.param("apply iterates over a set", _CHECK_MACHINE, "HASHSEED", id="set-check"),
    ],
)
def test_order_book_with_a_planted_bug_fails_its_test(
    tmp_path: Path, bug: str, test: str, report: str
) -> None:
    example = shutil.copytree(ROOT / "examples" / "order-book", tmp_path / "example")
    with (example / "book.py").open("a") as file:
        file.write(f"\nclass OrderBook(OrderBook):{BUGS[bug]}")
    command = [sys.executable, "-m", "pytest", test, f"--basetemp={tmp_path / 'run'}"]
    run = subprocess.run(command, cwd=example, capture_output=True, text=True, timeout=380)
    errors = [line for line in run.stdout.splitlines() if line.startswith("E ")]
    print(run.stdout)
    assert run.returncode == pytest.ExitCode.TESTS_FAILED
    assert any(report in line for line in errors)
