"""The asyncio stores of "Write a log store" serve a node, and the MongoDB plugin survives its failovers."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage.adapter.plugin import class_url
from mosaik.testing.storage import BackendUnderTest, RuleOutcome
from tests.docs.pages import ROOT, STORE_PAGE, python_blocks
from tests.platforms import needs_linux
from tests.testing.storage.running import run


@pytest.mark.slow
@needs_linux("the kit's worker processes")
def test_file_store_of_the_guide_passes_node_rule(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("aiofiles")
    [code] = [block for block in python_blocks(STORE_PAGE) if "class FileStore" in block]
    (tmp_path / "guide_store.py").write_text(code)
    monkeypatch.setattr("sys.path", [str(tmp_path), *sys.path])
    result = run("NODE-01", BackendUnderTest(class_url("guide_store:FileStore", "{dir}/store")))
    assert result.outcome is RuleOutcome.PASSED, result.detail


@pytest.mark.campaign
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
