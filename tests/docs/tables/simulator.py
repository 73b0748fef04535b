"""The tables of the design note on the simulator."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path

from bench.report import ROOT
from tests.simulation import FAULTS, Property


def properties() -> Iterator[str]:
    """Yield a list of properties for each area, with the comments of `Property` as their text."""
    source = inspect.getsource(Property)
    for area, members in re.findall(r"^    # (.+)\.\n((?:    .+\n)+)", source, re.MULTILINE):
        found = re.findall(r'((?:    #: .+\n)*)    \w+ = "(.+)"', members)
        yield f"{area}:\n"
        if plain := [f"**{name}**" for comment, name in found if not comment]:
            yield f"- {', '.join(plain)}"
        for comment, name in found:
            if comment:
                yield " ".join([f"- **{name}.**", *comment.replace("#:", "").split()])
        yield ""


def faults() -> Iterator[str]:
    """Yield the table of fault types, with the range from which a seed draws the mean interval."""
    yield "| Fault | Mean interval in virtual seconds |"
    yield "|---|---|"
    for name, mean in FAULTS.items():
        yield f"| {name} | {mean / 2:g} to {mean * 2:g} |"


def tables() -> Iterator[tuple[Path, str, str]]:
    page = ROOT / "design" / "simulator.md"
    yield page, "faults", "\n".join(faults())
    yield page, "properties", "\n".join(properties()).strip()
