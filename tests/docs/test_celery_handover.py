"""The guide's task keeps a job while Celery's broker is down, and a worker then gets it with its id."""

import os
import subprocess
import sys
from typing import Final

import pytest

from tests.docs.blocks import blocks
from tests.docs.pages import ROOT

SCENARIO: Final = """
import threading
from celery.contrib.testing.worker import start_worker
from celery.signals import task_success
from kombu.exceptions import OperationalError
from kombu.transport.memory import Channel
from mosaik.testing import MachineHarness
from unittest.mock import patch

videos = MachineHarness(Videos)
videos.execute(Videos.upload(7))
with patch.object(Channel, "_put", side_effect=OperationalError("the broker is down")):
    try:
        videos.run_tasks()
    except OperationalError:
        pass
(kept,) = videos.tasks.list()
print(kept.id)
videos.advance(10)
assert (videos.run_tasks(), videos.tasks.list()) == (1, [])
done = threading.Event()
task_success.connect(lambda **_: done.set(), weak=False)
with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
    assert done.wait(60)
"""


@pytest.mark.slow
def test_job_outlasts_outage_of_broker_and_reaches_worker() -> None:
    sources = (str(each.parsed) for each in blocks(ROOT / "docs/how-to/run-tasks.md"))
    (source,) = (each for each in sources if "Celery(" in each)
    program = source + SCENARIO
    environ = os.environ | {"CELERY_BROKER_URL": "memory://"}
    output = subprocess.check_output([sys.executable, "-c", program], env=environ, text=True)
    assert f"job {output.split()[0]} transcodes video 7" in output
