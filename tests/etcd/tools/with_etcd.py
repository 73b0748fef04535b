"""Fresh requests get the same replies from the installed etcd and from mosaik."""

import os
import sys

import pytest

from tests.etcd.tools.programs import needs, output_of
from tests.landing import ROOT

pytestmark = [needs("etcd"), pytest.mark.timeout(600)]


@pytest.mark.parametrize("options", ["--subject=etcd", "--members=1", "--members=3"])
async def test_generated_requests_get_the_replies_of_etcd(options: str) -> None:
    command = (sys.executable, "-m", "tests.etcd.differential", "--seed=100", options)
    assert ", 0 differences" in await output_of(*command, env=os.environ, cwd=ROOT, timeout=500)
