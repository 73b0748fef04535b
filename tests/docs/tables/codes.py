"""The exit statuses and connection options of the command line, and the codes of failed connections."""

from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

from mosaik.cli.cluster import connection
from mosaik.errors import DialCause
from mosaik.transport import CloseReason
from tests.docs.pages import DOCS
from tests.docs.tables._comments import comments
from tests.docs.tables.settings import attributes

#: The exit statuses that are no member of `Exit`, by module.
OTHER_STATUSES: Final = {
    "cli.app": "INTERRUPTED",
    "cli.schema": "_NOT_COMPARED",
    "cli.storage.check": "_NOT_VERIFIED",
}


def _table(header: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> str:
    lines = [f"| {' | '.join(map(str, row))} |".replace("\n", " ") for row in (header, *rows)]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def _statuses() -> Iterator[tuple[int, str]]:
    described = comments("cli.cluster.connection")
    yield from ((each.value, described[each.name]) for each in connection.Exit)
    for module, name in OTHER_STATUSES.items():
        yield getattr(import_module(f"mosaik.{module}"), name), comments(module)[name]


def _connection_options() -> Iterator[tuple[str, str, str]]:
    for option, setting in connection._SETTINGS.items():
        section, name = setting.split(".")
        variable = f"MOSAIK_{section}__{name}".upper()
        # The option has a default, which always overrides the file.
        in_file = "Not read" if option == "timeout" else f"`[{section}] {name}`"
        yield f"`--{option.replace('_', '-')}`", f"`{variable}`", in_file


def tables() -> Iterator[tuple[Path, str, str]]:
    cli, network = DOCS / "reference" / "cli.md", DOCS / "reference" / "network.md"
    yield cli, "statuses", _table(("Status", "Meaning"), sorted(_statuses()))
    yield cli, "options", _table(("Option", "Variable", "In the file"), _connection_options())
    causes = ((f"`{it.name}`", attributes(DialCause)[it.name]) for it in DialCause)
    yield network, "dial", _table(("`DialError.cause`", "What to check"), causes)
    reasons = ((f"`{it.name}`", it.value, attributes(CloseReason)[it.name]) for it in CloseReason)
    yield network, "close", _table(("Name", "Code", "Reason"), reasons)
