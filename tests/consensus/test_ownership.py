"""Each part of the consensus state is changed only by the module that owns it.

The check reads the source. A *change* is an assignment, a ``del``, or a call of a mutating method. It follows
local aliases such as ``state = core.leader``. For other locals, such as a loop variable over
``core.leader.progress``, it identifies the part by the name of the field.
"""

import ast
import dataclasses
from collections.abc import Iterator
from pathlib import Path

import pytest

import mosaik.consensus
from mosaik.consensus.state.faults import LossCheck
from mosaik.consensus.state.membership import Removal
from mosaik.consensus.state.peers import PeerState, Progress
from tests.consensus.rules.helpers import core_of, group

PACKAGE = Path(mosaik.consensus.__file__).parent
CORE = "state/core.py"

#: The owner of each part. All other attributes of `Core` belong to `Core` itself.
PART_OWNERS = {
    "follower": "raft/follower.py",
    "candidate": "raft/election.py",
    "leader": "raft/leader.py",
    "proposals": "raft/leader.py",
    "reads": "raft/read_index.py",
    "leases": "raft/lease.py",
    "transfer": "raft/transfer.py",
    "readiness": "raft/readiness.py",
    "compaction": "raft/snapshot.py",
    "bootstrap": "membership/bootstrap.py",
    "join": "membership/join.py",
    "leave": "membership/leave.py",
    "reconfigure": "membership/reconfigure.py",
    "departures": "membership/leave.py",
    "succession": "membership/succession.py",
    "zones": "membership/zones.py",
    "merge": "membership/merge.py",
    "stranded": "membership/stranded.py",
    "durability": "membership/durability.py",
    "recovery": "faults/corrupt_tail.py",
    "applied": "faults/applied.py",
    "sync_failure": "faults/sync_failure.py",
    "state_loss": "faults/volatile.py",
}
#: The parts that are stored in a `Progress` or a `PeerState`, because they share its lifetime.
NESTED_OWNERS = {"catch_up": "membership/reconfigure.py", "suspicion": "faults/rollback.py"}
#: The owners of the records that the parts contain, by field name.
FIELD_OWNERS = {
    field.name: owner
    for record, owner in (
        (Progress, "raft/leader.py"),
        (Removal, "membership/reconfigure.py"),
        (LossCheck, "faults/volatile.py"),
        (PeerState, CORE),
    )
    for field in dataclasses.fields(record)
}

#: The methods that change a built-in container, the log, its summary, the outbox or a `Progress`.
MUTATORS = {
    *("add", "append", "clear", "discard", "extend", "insert", "pop", "popitem", "popleft"),
    *("remove", "reverse", "setdefault", "sort", "update"),
    *(
        "truncate",
        "reset",
        "prune",
        "install",
        "record_snapshot",
        "take_pending",
        "mark_stable",
        "mark_compacted",
        "cancel_write",
        "discard_corrupt_tail",
    ),
    *("record", "forget_corrupt", "hold", "hold_for_next_write", "begin_write", "complete_write"),
    *("become_probe", "record_sent", "acknowledge"),
}


def path_of(node: ast.expr, aliases: dict[str, list[str]]) -> list[str]:
    """Return the names in an expression such as ``core.leader.progress[x].match_index``."""
    match node:
        case ast.Name():
            return aliases.get(node.id, [node.id])
        case ast.Attribute():
            return [*path_of(node.value, aliases), node.attr]
        case ast.Subscript():
            return path_of(node.value, aliases)
        case ast.Call():
            return path_of(node.func, aliases)
        case _:
            return ["?"]


def aliases_in(function: ast.FunctionDef, module: str) -> dict[str, list[str]]:
    """Return the locals that were assigned a piece of the core, each with that piece's path."""
    aliases = {"self": ["core"]} if module == CORE else {}
    for node in ast.walk(function):
        if not isinstance(node, ast.Assign):
            continue
        pairs = [(target, node.value) for target in node.targets]
        if isinstance(node.targets[0], ast.Tuple) and isinstance(node.value, ast.Tuple):
            pairs = list(zip(node.targets[0].elts, node.value.elts, strict=True))
        for target, value in pairs:
            is_method_result = isinstance(value, ast.Call) and path_of(value, {})[-1] != "get"
            path = path_of(value, aliases)
            if isinstance(target, ast.Name) and path[0] == "core" and not is_method_result:
                aliases[target.id] = path
    return aliases


def owner_of(path: list[str]) -> str | None:
    """Return the module that may change the value at ``path``; None if it is not consensus state."""
    root, *names = path
    for name in names:
        if name in NESTED_OWNERS:
            return NESTED_OWNERS[name]
    if root == "core":
        return PART_OWNERS.get(names[0], CORE) if len(names) > 1 else CORE
    return next((FIELD_OWNERS[name] for name in names if name in FIELD_OWNERS), None)


def changes_in(function: ast.FunctionDef, module: str) -> Iterator[tuple[int, str | None]]:
    """Yield the line of each change, and the module that may make it."""
    aliases = aliases_in(function, module)
    for node in ast.walk(function):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            yield node.lineno, owner_of(path_of(node, aliases))
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            path, method = path_of(node.func, aliases), node.func.attr
            if path[0] == "core" and len(path) == 2:
                continue  # Any module may call the methods of `Core`.
            if method.startswith("on_") and path[0] == "core" and path[1] in PART_OWNERS:
                yield node.lineno, CORE  # Only a transition of `Core` invalidates a part.
            elif method in MUTATORS:
                yield node.lineno, owner_of(path)


def violations(module: str, source: str) -> list[str]:
    functions = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef)]
    return [
        f"{module}:{line} changes state that {owner} owns"
        for function in functions
        for line, owner in changes_in(function, module)
        if owner not in (None, module)
    ]


def test_state_is_changed_only_by_its_owner() -> None:
    modules = {path.relative_to(PACKAGE).as_posix(): path for path in PACKAGE.rglob("*.py")}
    assert {*PART_OWNERS.values(), *NESTED_OWNERS.values()} <= set(modules)
    # The other modules in state/ define the records, and change only `self`.
    checked = [name for name in modules if name == CORE or not name.startswith("state/")]
    assert [line for name in checked for line in violations(name, modules[name].read_text())] == []


def test_every_part_of_core_has_an_owner() -> None:
    attributes = vars(core_of(group(1), 1))
    parts = {name for name, value in attributes.items() if type(value).__name__.endswith("State")}
    assert parts == set(PART_OWNERS)


@pytest.mark.parametrize(
    ("module", "statement"),
    [
        ("raft/leader.py", "core.term += 1"),
        ("raft/leader.py", "core.log.truncate(1, last)"),
        ("raft/leader.py", "core.leader = None"),
        ("raft/leader.py", "core.leader.on_reset()"),
        ("raft/leader.py", "core.reconfigure.joiners = {}"),
        ("raft/leader.py", "progress.catch_up.heartbeats = 0"),
        ("step.py", "del core.reads.forwarded[1]"),
        ("step.py", "core.departures.departed.add(replica)"),
        ("step.py", "state = core.follower; state.online = False"),
        ("step.py", "progress = core.leader.progress.get(replica); progress.become_probe(1)"),
        ("step.py", "progress.match_index = 0"),
        (CORE, "self.follower.online = False"),
    ],
)
def test_check_reports_change_by_another_module(module: str, statement: str) -> None:
    assert len(violations(module, f"def function(core): {statement}")) == 1
