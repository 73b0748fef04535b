"""The MongoDB plugin of "Write a log store" installs, passes the kit, and survives its failovers."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT


@pytest.mark.slow
@pytest.mark.timeout(1500)
def test_mongodb_example_installs_and_passes_its_tests(tmp_path: Path) -> None:
    pytest.importorskip("pymongo")
    if shutil.which("mongod") is None:
        pytest.skip("mongod is not on the path; conda-forge has it in mongodb")
    package = shutil.copytree(ROOT / "examples" / "mosaik-storage-mongodb", tmp_path / "package")
    environ = {**os.environ, "PYTHONPATH": str(tmp_path / "site")}
    for command in (
        "pip install --no-index --no-deps --no-build-isolation --target ../site .",
        "pytest --basetemp=../runs --timeout=600",
    ):
        arguments = [sys.executable, "-m", *command.split()]
        subprocess.run(arguments, cwd=package, env=environ, check=True)
