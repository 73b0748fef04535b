"""Follows the guide to a packed store step by step, in a new directory and virtual environment.

mosaik is installed from this clone, and everything else from the package index.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from shutil import rmtree

from tests.docs.pages import PACKED_PAGE, commands, files

__all__ = ["follow"]


def follow(directory: Path) -> Mapping[str, int]:
    """Run the guide's first commands, write its files, and run the remaining commands.

    Raises:
        CalledProcessError: A command failed, possibly because no package index is reachable.
        AssertionError: The kit did not verify every guarantee.
    """
    rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    first, *later = commands(PACKED_PAGE)
    package = directory / "mosaik-storage-file"
    card = directory / "card.json"
    _run(directory, first)
    for name, text in files(PACKED_PAGE).items():
        (package / name).write_text(text)
    check = next(
        line for block in later for line in block if line.startswith("mosaik storage check")
    )
    activate = [f"cd {package.name}", ". .venv/bin/activate"]
    _run(directory, [*activate, *(line for block in later for line in block)])
    _run(directory, [*activate, f"{check} --json > {card}"])
    verdicts = json.loads(card.read_text())["verdicts"]
    assert set(verdicts.values()) == {"verified"}, verdicts
    return {"commands": sum(map(len, commands(PACKED_PAGE))), "marks": len(verdicts)}


def _run(directory: Path, lines: list[str]) -> None:
    hidden = {"PYTHONPATH", "VIRTUAL_ENV"}
    environment = {name: value for name, value in os.environ.items() if name not in hidden}
    script = "\n".join(["set -eux", *lines])
    subprocess.run(["bash", "-c", script], cwd=directory, check=True, env=environment)
