"""The limits, each described in the `#:` comment of its constant.

Such a comment has one line for each of `COLUMNS` that applies, and an indented line continues the one above:

    #: Limit: An encoded item
    #: Value: {MAX_ITEM:size}
    #: Beyond it: `FrameTooLarge`
    #: Remedy: [Split it](docs/how-to/use-streams.md).
    #: Note: A paragraph that follows the table.
    MAX_ITEM: Final = 1024 * 1024

Braces hold an expression in the names of that module and of `_Names`, optionally with the format `size` or
`percent`. A link starts at the top of the repository. A limit whose metric is one of the status's `LIMITS`
gets its warning from there, and that warning has the remedy. A table shows a metric beside its warning.
To publish a limit, also add its constant to `TABLES`.
"""

import inspect
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from mosaik import ConsensusConfig
from mosaik.config import Config
from mosaik.services.status.limits import LIMITS
from tests.docs.pages import DOCS
from tests.docs.tables._comments import comments, source_of

COLUMNS: Final = ("Limit", "Value", "Beyond it", "Warning", "Metric", "Remedy")
#: The tables of each page, and the constants of their rows in order.
TABLES: Final[Mapping[str, Mapping[str, Sequence[str]]]] = {
    "limits.md": {
        "calls": (
            "machines.machine.evaluation.effects:MAX_COMMAND_BYTES",
            "state_machine.protocol.value_limit:MAX_VALUES",
            "protocol.calls.command_codec:_MAX_COMMAND",
            "encoding.depth:MAX_NESTING",
            "primitives.entry:MAX_ENTRY_SIZE",
            "encoding.size:MAX_BUILT_BYTES",
            "machines.machine.evaluation.budget:_MIN_SECONDS",
            "machines.machine.evaluation.budget:_ELAPSED_FACTOR",
            "protocol.clients.wire:MAX_PAYLOAD",
            "machines.machine.evaluation.parts:_MAX_ROW_BYTES",
            "protocol.identity.config:max_pending_bytes",
            "replica.requests.reads:MAX_WAITING",
        ),
        "queries": (
            "replica.requests.long_queries:MAX_RUNNING",
            "replica.requests.hoarding:ITEMS_PER_SECOND",
            "replica.requests.hoarding:BYTES_PER_SECOND",
        ),
        "values": (
            "machines.schema.calls.values:RECORD_VALUES",
            "machines.schema.calls.values:_KEY_VALUES",
            "machines.schema.calls.values:_PARSED_VALUES",
            "machines.schema.calls.values:_MATCHED_BYTES",
            "machines.schema.calls.values:_LEVELS",
            "machines.schema.calls.values:_FEW_KEYS",
        ),
        "resources": (
            "services.status.resources:MARGIN_SHARE",
            "storage.backends.lmdb.database:max_map_size",
        ),
        "background": (
            "machines.machine.rows.store:MAX_SCHEDULED_BYTES",
            "machines.machine.declarations.schedule:MAX_TIMER_COMMAND",
            "machines.machine.declarations.schedule:MAX_DELAY",
            "machines.machine.declarations.definition:_MAX_TASK_CALL",
            "_util.validation:_MAX_KEY",
            "machines.machine.declarations.schedule:_MAX_BACKFILLS",
            "machines.machine.sweeps.backfills:_MAX_CALL_BYTES",
            "machines.machine.sweeps.slices:_MAX_KEY_BYTES",
        ),
        "retries": (
            "primitives.idempotency_key:_MAX_LENGTH",
            "protocol.identity.config:idempotency_period",
            "replica.sessions.keys.shares:TABLE",
            "replica.sessions.keys.shares:CREDENTIAL",
            "replica.sessions.keys.shares:SCOPE",
            "replica.sessions.keys.result_budget:_VOLUME_SHARE",
            "replica.sessions.idempotency:MAX_RESULT_BYTES",
            "replica.sessions.session_table:MAX_SESSIONS",
        ),
        "events": (
            "machines.machine.declarations.emitter:MAX_HISTORY_BYTES",
            "machines.key_value.machine:_HISTORY_BYTES",
            "state_machine.protocol.holds:MAX_SPARED_BYTES",
            "protocol.clients.wire:max_watches",
            "protocol.clients.wire:MAX_LOCK_WAITS",
        ),
        "state": (
            "primitives.machine_spec:MAX_SPEC_BYTES",
            "machines.schema.calls.tree:MAX_PARTS",
            "primitives.machine_spec:MAX_MACHINE_VERSION",
            "state_machine.values.keys:_MAX_DIGITS",
            "storage.snapshots.format:MAX_CHUNK_SIZE",
            "config:hold",
        ),
        "rows": (
            "client.corrections:MAX_EDITS_BYTES",
            "client.corrections:_MAX_REASON",
            "protocol.calls.cells.limits:MAX_ROW_SIZE",
        ),
        "kv": (
            "services.status.limits:quota_bytes",
            "machines.key_value.limits:MAX_KEY_BYTES",
            "machines.key_value.limits:MAX_VALUE_BYTES",
            "machines.key_value.limits:MAX_OPERATIONS",
            "machines.key_value.limits:MAX_NESTED_OPERATIONS",
            "machines.key_value.limits:MAX_COMPARED_KEYS",
            "machines.key_value.limits:MIN_TTL",
            "machines.key_value.limits:MAX_PAGE_ITEMS",
        ),
        "etcd": (
            "etcd.call:MAX_REQUEST_BYTES",
            "etcd.kv:_MAX_TXN_BYTES",
            "etcd.server:MAX_CONNECTIONS",
            "etcd.grpc:MAX_STREAMS",
            "etcd.server:MAX_OPENING",
            "etcd.http2:_MAX_INCOMPLETE_BYTES",
            "etcd.watch:MAX_WATCHES",
            "etcd.store:MAX_RENEWALS",
            "etcd.importer:MAX_LEASES",
            "etcd.call:MAX_HELD_BYTES",
        ),
        "nodes": (
            "config:max_clients",
            "transport.tls:MAX_LINKS_PER_PEER",
            "config:max_requests",
            "client.dispatch.intake:MAX_CALLS",
            "services.server.acceptor:_MAX_OPERATORS",
            "services.status.limits:open_files",
            "primitives.peer:MAX_GROUPS",
        ),
        "stores": (
            "storage.adapter.packing:MAX_GROUPS",
            "storage.adapter.single_entries:MAX_GROUPS",
            "storage.framework.format.watermark:MAX_LOGS",
        ),
        "files": (
            "config:_MAX_FILE",
            "config:_MAX_DOTS",
            "config:_MAX_KEY_PARTS",
            "config:_NUMBER_REMEDY",
        ),
        "credentials": (
            "primitives.access:MAX_REVOKED",
            "protocol.identity.credential:MAX_CLAIMS",
            "primitives.ticket:MAX_TICKET_SIZE",
            "primitives.peer:MAX_TICKETS",
            "replica.expiries:_WARNING_SHARE",
        ),
        "streams": (
            "streams.wire:MAX_ITEM",
            "streams.settings:buffer_items",
            "streams.wire:MAX_CREDIT",
            "streams.settings:max_channels",
            "primitives.peer:MAX_STREAMS",
            "streams.wire:BATCH_ITEMS",
        ),
        "traces": (
            "_util.spans:_MAX_STATE",
            "machines.machine.replication.leader.tracing:MAX_DEPTH",
            "machines.machine.replication.leader.trace_rows:_PER_COMMAND",
            "machines.machine.replication.leader.trace_rows:MAX_TRACE_BYTES",
            "protocol.calls.tracing:MAX_CONTEXTS",
        ),
    },
    "network.md": {
        "peers": (
            "transport.contract:MAX_FRAME",
            "transport.tls:HANDSHAKE_TIMEOUT",
            "transport.tls:MAX_HALF_OPEN",
            "transport.tls:MAX_LINKS",
            "transport.connection:MAX_BACKLOG",
            "discovery.config:max_peers",
        ),
        "endpoint": (
            "monitoring.server:MAX_CONNECTIONS",
            "monitoring.server:MAX_REQUEST_BYTES",
            "monitoring.server:REQUEST_TIMEOUT",
        ),
    },
}
_SIGNS: Final = "Warning (metric)"
_UNITS: Final = {"TiB": 2**40, "GiB": 2**30, "MiB": 2**20, "KiB": 2**10}


def _default(function: Callable[..., Any], parameter: str) -> Any:
    return inspect.signature(function).parameters[parameter].default


class _Names(dict[str, Any]):
    """The names in a module's comments. A plain number is read from the source, which needs no extra."""

    def __init__(self, module: str) -> None:
        super().__init__(config=Config(), consensus=ConsensusConfig(), default=_default)
        self._module = module

    def __missing__(self, name: str) -> Any:
        source = source_of(self._module).read_text("utf-8")
        if found := re.search(rf"^{name}: Final = ([\d_.*< ]+)$", source, re.MULTILINE):
            return eval(found[1])
        return vars(import_module(f"mosaik.{self._module}"))[name]

    def evaluate(self, expression: str) -> Any:
        """Return the value of an expression, in which `mosaik.MODULE.NAME` is a name of another module."""
        elsewhere = r"mosaik\.([\w.]+)\.(\w+)"
        expression = re.sub(elsewhere, r'_Names("\1")["\2"]', expression)
        return eval(expression, {"_Names": _Names}, self)


def _format(value: float, kind: str | None) -> str:
    if kind == "percent":
        return f"{value:.0%}"
    if kind == "size":
        unit = next(name for name, size in _UNITS.items() if value >= size)
        return f"{_format(value / _UNITS[unit], None)} {unit}"
    return f"{value:,}".removesuffix(".0")


def _fields(constant: str) -> Iterator[tuple[str, str]]:
    """Yield the headings and the finished texts in the comment of a constant."""
    module, name = constant.split(":")
    names = _Names(module)
    comment = re.sub(r"\n +", " ", comments(module)[name])
    comment = re.sub(
        r"\{(.+?)(?::(size|percent))?\}", lambda it: _format(names.evaluate(it[1]), it[2]), comment
    )
    comment = re.sub(
        r"(?<=\]\()docs/[^#)]+", lambda it: posixpath.relpath(it[0], "docs/reference"), comment
    )
    yield from re.findall(rf"^({'|'.join(COLUMNS)}|Note): (.*)", comment, re.MULTILINE)


def read(constants: Sequence[str]) -> tuple[list[dict[str, str]], list[str]]:
    """Return the rows of a table, each with its cells by column, and the notes."""
    rows: list[dict[str, str]] = []
    notes: list[str] = []
    for heading, text in (field for constant in constants for field in _fields(constant)):
        if heading == "Note":
            notes.append(text)
        elif heading == "Limit":
            rows.append({heading: text})
        else:
            rows[-1][heading] = text
    for row in rows:
        if row.get("Metric", "").strip("`") in LIMITS:
            row.setdefault("Warning", "`limit_nearly_reached`")
            row["Remedy"] = "In the warning"
    return rows, notes


def _table(constants: Sequence[str]) -> str:
    rows, notes = read(constants)
    columns = [name for name in COLUMNS if any(name in row for row in rows)]
    if "Warning" in columns:
        columns = [_SIGNS if name == "Warning" else name for name in columns if name != "Metric"]
        for row in rows:
            metric = f" ({row['Metric']})" if "Metric" in row else ""
            row[_SIGNS] = (row.get("Warning", "") + metric).strip()
    lines = [f"| {' | '.join(columns)} |", "|---" * len(columns) + "|"] if rows else []
    lines += [f"| {' | '.join(row.get(name, '') for name in columns)} |" for row in rows]
    return "\n".join([*lines, "", *(f"- {note}" for note in notes)]).strip()


def tables() -> Iterator[tuple[Path, str, str]]:
    for page, named in TABLES.items():
        for name, constants in named.items():
            yield DOCS / "reference" / page, name, _table(constants)
