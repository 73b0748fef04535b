"""The asyncpg plugin of "Write an asyncio store" installs, and survives the kills of the page's tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.testing import postgres_server
from tests.docs.pages import DOCS, files


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_asyncpg_plugin_installs_and_survives_a_killed_server(tmp_path: Path) -> None:
    pytest.importorskip("asyncpg")
    try:
        postgres_server().close()
    except ConfigError as error:
        pytest.skip(str(error))
    for name, text in files(DOCS / "how-to" / "write-an-async-store.md").items():
        (tmp_path / name).write_text(text)
    site = tmp_path / "site"
    environ = {**os.environ, "PYTHONPATH": str(site)}
    for arguments in (
        [
            "pip",
            "install",
            "--no-index",
            "--no-deps",
            "--no-build-isolation",
            f"--target={site}",
            ".",
        ],
        ["pytest", f"--basetemp={tmp_path / 'runs'}", "-k", "survives_crashes"],
    ):
        subprocess.run([sys.executable, "-m", *arguments], cwd=tmp_path, env=environ, check=True)
