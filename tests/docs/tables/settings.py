"""The settings, from the docstring of each section's class: its paragraphs, and then its `Attributes:`."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from bench.report import DOCS
from mosaik import ConsensusConfig, SnapshotPolicy
from mosaik.config import Config, NamedGroupSection

#: The sections whose descriptions and defaults are those of another class, unless they have their own.
CONFIGURED: Final[dict[str, type]] = {"snapshots": SnapshotPolicy, "consensus": ConsensusConfig}


def settings(section: str, struct: type[msgspec.Struct]) -> Iterator[str]:
    """Yield the table of a section of the configuration file."""
    source = CONFIGURED.get(section, struct)
    descriptions, defaults = attributes(source) | attributes(struct), source()
    for paragraph in _docstring(struct).partition("\n\nAttributes:")[0].split("\n\n")[1:]:
        yield paragraph.replace("\n", " ") + "\n"
    yield "| Setting | Default | Meaning |"
    yield "|---|---|---|"
    for name in struct.__struct_fields__:
        # A default that the docstring ends with has its own column. It shows if the value is None.
        text, *stated = re.split(r" Default: (\S+(?: \w+)?)\.$", descriptions[name])
        yield f"| `{name}` | {_default(getattr(defaults, name)) or ''.join(stated)} | {text} |"


def _docstring(documented: type) -> str:
    return (inspect.getdoc(documented) or "").replace("``", "`")


def attributes(documented: type) -> dict[str, str]:
    """Return the entries under `Attributes:` in a class's docstring, each as one line of Markdown."""
    block = _docstring(documented).partition("Attributes:\n")[2].partition("\n\n")[0]
    return dict(re.findall(r"(\w+): (.*)", re.sub(r"\n {8}", " ", block)))


def _default(value: object) -> str:
    """Write a default as it would stand in the file, or nothing if the setting is unset."""
    if value is None or value in ((), {}):
        return ""
    if isinstance(value, bool | str):
        return f"`{str(value).lower()}`"
    if isinstance(value, int) and value and value % 2**20 == 0:
        return f"`{value >> 20}MiB`" if value % 2**30 else f"`{value >> 30}GiB`"
    if isinstance(value, int | float):
        return str(value).removesuffix(".0")
    return f"`{type(value).__name__.lower()}`"  # `leadership`


def tables() -> Iterator[tuple[Path, str, str]]:
    page = DOCS / "reference" / "configuration.md"
    for field in msgspec.structs.fields(Config):
        struct = NamedGroupSection if field.name == "groups" else field.type
        yield page, field.name, "\n".join(settings(field.name, struct))
