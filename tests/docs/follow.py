"""Follows the guide to a log store step by step, in a new directory and virtual environment.

mosaik is installed from this clone, and everything else from the package index.
"""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from shutil import rmtree

from tests.docs.pages import STORE_PAGE, commands, python_blocks

__all__ = ["follow"]


def follow(directory: Path) -> Mapping[str, int]:
    """Save the guide's store, and run the guide's commands on it.

    Raises:
        CalledProcessError: A command failed, possibly because no package index is reachable.
        AssertionError: The kit did not verify every guarantee.
    """
    rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    (directory / "journal.py").write_text(python_blocks(STORE_PAGE)[0])
    ((*install, check),) = commands(STORE_PAGE)
    card = directory / "card.json"
    activate = ["python3 -m venv .venv", ". .venv/bin/activate"]
    _run(directory, [*activate, *install, f"{check} --json > {card}"])
    verdicts = json.loads(card.read_text())["verdicts"]
    assert set(verdicts.values()) == {"verified"}, verdicts
    return {"commands": len(install) + 1, "marks": len(verdicts)}


def _run(directory: Path, lines: list[str]) -> None:
    hidden = {"PYTHONPATH", "VIRTUAL_ENV"}
    environment = {name: value for name, value in os.environ.items() if name not in hidden}
    script = "\n".join(["set -eux", *lines])
    subprocess.run(["bash", "-c", script], cwd=directory, check=True, env=environment)
