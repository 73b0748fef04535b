"""Follows the how-to for backends to the letter, in a directory and a virtual environment of its own.

The clone that it installs mosaik from is this one; everything else comes from where pip gets it.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from shutil import rmtree

from tests.docs.backend_page import commands, files

__all__ = ["follow"]


def follow(directory: Path) -> Mapping[str, int]:
    """Types every command, and writes every file between those that make the directories and the others.

    Raises:
        CalledProcessError: a command fails; pip may have no registry here.
        AssertionError: the store has not earned all four marks.
    """
    rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    first, *later = commands()
    package = directory / "mosaik-storage-file"
    card = directory / "card.json"
    _type(directory, first)
    for name, text in files().items():
        (package / name).write_text(text)
    check = next(
        line for block in later for line in block if line.startswith("mosaik storage check")
    )
    asked = [f"cd {package.name}", ". .venv/bin/activate"]
    _type(directory, [*asked, *(line for block in later for line in block)])
    _type(directory, [*asked, f"{check} --json > {card}"])
    verdicts = json.loads(card.read_text())["verdicts"]
    assert set(verdicts.values()) == {"verified"}, verdicts
    return {"commands": sum(map(len, commands())), "marks": len(verdicts)}


def _type(directory: Path, lines: list[str]) -> None:
    hidden = {"PYTHONPATH", "VIRTUAL_ENV"}
    environment = {name: value for name, value in os.environ.items() if name not in hidden}
    script = "\n".join(["set -eux", *lines])
    subprocess.run(["bash", "-c", script], cwd=directory, check=True, env=environment)
