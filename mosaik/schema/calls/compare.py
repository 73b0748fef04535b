"""The comparison of the calls that code declares with those that are recorded."""

from collections.abc import Collection, Iterator, Mapping

from mosaik.schema.calls.names import TASK_PREFIX, describe_call
from mosaik.schema.calls.tree import Pairs, Part, Record, tree_of
from mosaik.schema.change import SchemaChange, Verdict, addition, needs_mark


def command_names(schema: Mapping[str, str]) -> set[str]:
    """Return the names of the calls in a schema."""
    return set(tree_of(schema).calls)


def compare_calls(
    machine: str,
    recorded: Mapping[str, str],
    code: Mapping[str, str],
    defaults: Collection[str],
    version: int,
    *,
    kind: str = "command",
) -> list[SchemaChange]:
    """Return the changes from one schema of calls to another. There is none only if they are equal.

    ``defaults`` has the paths for which the code has a fixed default; see `call_defaults`. Only `added_paths`
    are looked up. ``version`` is the one in force, and ``kind`` is "command" or "query".
    """
    if recorded == code:
        return []
    old, new = tree_of(recorded), tree_of(code)
    comparison = _Comparison(machine, defaults, version, kind)
    changes = [
        addition(describe_call(kind, machine, name), ends_rollback=False)
        for name in new.calls
        if name not in old.calls
    ]
    changes += [comparison.removed(name) for name in old.calls if name not in new.calls]
    pairs = Pairs(old, new)
    for records in pairs.records:
        changes += comparison.of_records(*records)
    for parts in pairs.parts:
        changes += comparison.of_marks(*parts)
        changes += comparison.of_types(*parts)
    return list(dict.fromkeys(changes)) or [
        SchemaChange(Verdict.FREE, f"the classes in a {kind} of {machine} were rearranged")
    ]


class _Comparison:
    def __init__(self, machine: str, defaults: Collection[str], version: int, kind: str) -> None:
        self._machine = machine
        self._defaults = defaults
        self._version = version
        self._kind = kind

    def removed(self, name: str) -> SchemaChange:
        warning = "Callers that still send it are refused"
        if name.startswith(TASK_PREFIX):
            warning = "Its pending calls wait for it. To rename it, pass the old name= to @task"
        elif self._kind == "command":
            warning += ", and no timer may hold it"
        text = f"{describe_call(self._kind, self._machine, name)} was removed or renamed"
        return SchemaChange(Verdict.FREE, text, warning)

    def of_records(self, old: Record, new: Record) -> Iterator[SchemaChange]:
        if old.is_model != new.is_model:
            became = "became" if new.is_model else "is no longer"
            is_task = new.path.startswith(TASK_PREFIX)
            path = new.path.removeprefix(TASK_PREFIX) if is_task else f"{self._machine}.{new.path}"
            text = f"the class at {path} {became} a Pydantic model"
            yield SchemaChange(Verdict.FREE, text)
        for name, part in old.fields.items():
            if name not in new.fields:
                yield self._refused(part, "was removed or renamed", "Restore it")
        for name, part in new.fields.items():
            if name in old.fields:
                continue
            if part.path in self._defaults or part.is_optional or part.default:
                yield addition(self._name(part))
            else:
                remedy = f"Give it a constant default, as in `{name}: TYPE | None = None`"
                yield self._refused(part, "is new, and has no default or one that varies", remedy)

    def of_marks(self, old: Part, new: Part) -> Iterator[SchemaChange]:
        if old.position != new.position:
            yield self._refused(new, "was moved", "Restore the order, and add new fields last")
        if old.is_optional != new.is_optional:
            became = "optional" if new.is_optional else "required"
            yield self._refused(new, f"became {became}", "Undo that")
        if (old.since, old.default) == (new.since, new.default):
            return
        mark = f"Since({old.since})" if old.since > 1 else "omit_defaults"
        if old.omitted and not new.default:
            yield SchemaChange(
                Verdict.FREE, f"{self._name(new)} has lost {mark}", ends_rollback=True
            )
        elif not old.default:
            mark = f"Since({new.since})" if new.since > 1 else "omit_defaults"
            yield needs_mark(f"{self._name(new)} is in force without {mark}", f"Remove {mark}")
        elif old.since != new.since or not new.default:
            yield needs_mark(f"{self._name(new)} has lost {mark}", f"Restore {mark}")
        else:
            remedy = f"Remove {mark}, after which the default is free to change"
            yield needs_mark(
                f"the default of {self._name(new)} was changed, but its callers leave it out",
                remedy if old.omitted else "Restore the default",
            )

    def of_types(self, old: Part, new: Part) -> Iterator[SchemaChange]:
        before, after = old.members, new.members
        added = sorted(after - before)
        if before <= after and not any(map(_changes_other_members, added)):
            for it in added:
                what = "None in the type" if it == "null" else f"member {it}"
                yield addition(f"{what} of {self._name(new)}")
        elif after < before:
            lost = ", ".join(sorted(before - after))
            yield self._refused(new, f"no longer accepts {lost}", "Restore that")
        else:
            was, now = (" | ".join(sorted(it)) for it in (before, after))
            yield self._refused(new, f"was changed from {was} to {now}", "Restore its type")

    def _name(self, part: Part) -> str:
        return f"{part.noun} {part.describe(self._machine)}"

    def _refused(self, part: Part, what: str, remedy: str) -> SchemaChange:
        renamed = f'`@{self._kind}(name="{part.call}_v{self._version + 1}")`'
        advice = (
            f"{remedy}. Or make it a new {self._kind} with {renamed}, and keep the old method for as "
            f"long as a caller{' or a timer' * (self._kind == 'command')} needs it"
        )
        if part.call.startswith(TASK_PREFIX):
            advice = (
                f"{remedy}. Or add a task with another name, and keep this one while it has calls"
            )
        return needs_mark(f"{self._name(part)} {what}", advice)


def _changes_other_members(label: str) -> bool:
    """A `TextForm` puts a label before every text, and `JsonValue` narrows `Any`."""
    return label.startswith("text(") or label == "json"
