"""A node goes on while nothing reads its log."""

import re
import select
import subprocess
import sys

import pytest

FLOOD = """
import logging, sys
from mosaik.cli.node.run import configure_logging
from mosaik.config import LoggingSection

configure_logging(LoggingSection())
for _ in range(100):
    logging.error("x" * 100_000)
print("logged", flush=True)
sys.stdin.read()
logging.root.handlers[0].flush()
logging.error("the end")
"""


@pytest.mark.slow
def test_log_that_nobody_reads_drops_records_and_counts_them() -> None:
    pipe = subprocess.PIPE
    command = [sys.executable, "-c", FLOOD]
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        assert process.stdout is not None
        has_gone_on = bool(select.select([process.stdout], [], [], 30)[0])
        *kept, notice, last = process.communicate()[1].splitlines()
    assert has_gone_on
    assert re.search(f" {100 - len(kept)} log records were dropped", notice)
    assert last.endswith("the end")
