"""Reads the `#:` comments that describe constants in the source."""

import re
from pathlib import Path

from tests.docs.pages import ROOT


def source_of(module: str) -> Path:
    """Return the file of a module, which is named without the prefix `mosaik.`."""
    path = ROOT.joinpath("mosaik", *module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def comments(module: str) -> dict[str, str]:
    """Return the comments of a module, each by the first name in the line below it, without their `#:`."""
    source = source_of(module).read_text("utf-8")
    found = re.findall(r'^((?: *#:.*\n)+) *(?:def |")?(\w+)', source, re.MULTILINE)
    return {name: re.sub(r"(?m)^ *#: ?", "", text).strip() for text, name in found}
