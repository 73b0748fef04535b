"""The comparison of the calls that code declares with those that are recorded."""

from collections.abc import Collection, Iterator, Mapping

from mosaik.schema.calls.members import is_decided_by_value, keeps_encoding, lost_members
from mosaik.schema.calls.names import TASK_PREFIX, describe_call
from mosaik.schema.calls.retired import deleted_items
from mosaik.schema.calls.tree import Layout, Pairs, Part, Record, tree_of
from mosaik.schema.change import SchemaChange, Verdict, addition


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
    is_client: bool = False,
) -> list[SchemaChange]:
    """Return the changes from one schema of calls to another. There is none only if they are equal.

    ``defaults`` has the paths for which the code has a fixed default; see `call_defaults`. Only `added_paths`
    are looked up. ``version`` is the one in force, and ``kind`` is "command" or "query". ``recorded``
    may have deleted parts; see `recorded_calls`. With ``is_client``, the schemas may be several releases
    apart, so a type may both lose and gain members.
    """
    if recorded == code or recorded == {**code, **deleted_items(recorded, code)}:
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
        changes += comparison.of_retirements(*parts)
        if not (is_client and is_decided_by_value(*parts)):
            changes += comparison.of_types(*parts)
    return list(dict.fromkeys(changes)) or [
        _change(Verdict.FREE, f"the classes in a {kind} of {machine}", "were rearranged")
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
        subject = describe_call(self._kind, self._machine, name)
        return _change(Verdict.FREE, subject, "was removed or renamed", warning)

    def of_records(self, old: Record, new: Record) -> Iterator[SchemaChange]:
        if old.is_model != new.is_model:
            became = "became" if new.is_model else "is no longer"
            is_task = new.path.startswith(TASK_PREFIX)
            path = new.path.removeprefix(TASK_PREFIX) if is_task else f"{self._machine}.{new.path}"
            yield _change(Verdict.FREE, f"the class at {path}", f"{became} a Pydantic model")
        for name, part in old.fields.items():
            if name not in new.fields:
                yield from self._of_missing(name, part, new)
        for name, part in new.fields.items():
            if name in old.fields:
                continue
            if part.path in self._defaults or part.is_optional or part.default or part.retired:
                yield addition(self._name(part))
            else:
                remedy = f"Give it a constant default, as in `{name}: TYPE | None = None`"
                yield self._refused(part, "is new, and has no default or one that varies", remedy)

    def _of_missing(self, name: str, part: Part, record: Record) -> Iterator[SchemaChange]:
        subject, line = self._name(part), f"`{name}: Annotated[TYPE, Retired()] = DEFAULT`"
        positions = [it.position for it in record.fields.values()]
        if part.retired is None:
            advice = (
                f'If it was renamed, write `NEW_NAME: Annotated[TYPE, StoredAs("{name}")]`. To remove '
                f"it, keep it as {line} until that is in force. If this is older code, deploy the "
                "newer code again"
            )
            yield _change(Verdict.NEEDS_MARK, subject, "was removed or renamed", advice)
        elif record.layout.is_array and part.position in positions:
            what = "is retired, but another field has taken its position"
            yield _change(Verdict.NEEDS_MARK, subject, what, f"Keep {line} in its place")
        elif not part.retired.is_deleted:
            yield _change(Verdict.FREE, subject, "was retired, and is no longer declared")

    def of_retirements(self, old: Part, new: Part) -> Iterator[SchemaChange]:
        subject = self._name(new)
        if old.retired and new.retired:
            if old.retired.default != new.retired.default:
                what = "is retired, but its default was changed"
                yield _change(Verdict.NEEDS_MARK, subject, what, "Restore it, or delete the line")
        elif new.retired:
            yield self._narrowing(new, "is retired", "another value than its default")
        elif old.retired:
            yield addition(subject)

    def of_marks(self, old: Part, new: Part) -> Iterator[SchemaChange]:
        if old.position != new.position:
            yield self._refused(new, "was moved", "Restore the order, and add new fields last")
        if old.is_optional != new.is_optional:
            became = "optional" if new.is_optional else "required"
            yield self._refused(new, f"became {became}", "Undo that")
        if (old.since, old.default) == (new.since, new.default):
            return
        mark = f"Since({old.since})" if old.since > 1 else "omit_defaults"
        subject = self._name(new)
        if old.omitted and not new.default:
            yield _change(Verdict.FREE, subject, f"has lost {mark}")._replace(ends_rollback=True)
        elif not old.default:
            mark = f"Since({new.since})" if new.since > 1 else "omit_defaults"
            yield _change(
                Verdict.NEEDS_MARK, subject, f"is in force without {mark}", f"Remove {mark}"
            )
        elif old.since != new.since or not new.default:
            yield _change(Verdict.NEEDS_MARK, subject, f"has lost {mark}", f"Restore {mark}")
        else:
            remedy = f"Remove {mark}, after which the default is free to change"
            yield SchemaChange(
                Verdict.NEEDS_MARK,
                f"the default of {subject} was changed, but its callers leave it out",
                remedy if old.omitted else "Restore the default",
                subject=subject,
            )

    def of_types(self, old: Part, new: Part) -> Iterator[SchemaChange]:
        lost, gained = lost_members(old, new), lost_members(new, old)
        if (lost and gained) or not keeps_encoding(old, new):
            was, now = (" | ".join(sorted(it.members)) for it in (old, new))
            yield self._refused(new, f"was changed from {was} to {now}", _retyping_remedy(old, new))
        elif lost:
            names = (
                {"null": "None", "str": "any str", "int": "any int"}.get(it, it) for it in lost
            )
            yield self._narrowing(new, f"no longer accepts {', '.join(names)}", "such a value")
        else:
            for it in gained:
                what = "None in the type" if it == "null" else f"member {it}"
                yield addition(f"{what} of {self._name(new)}", ends_rollback=False)

    def _narrowing(self, part: Part, what: str, value: str) -> SchemaChange:
        warning = f"A call with {value} is refused"
        if self._kind == "query":  # Nothing holds one.
            return _change(Verdict.FREE, self._name(part), what, warning)
        warning += ", and no timer or task may hold one"
        return _change(Verdict.NARROWING, self._name(part), what, warning)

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
        return _change(Verdict.NEEDS_MARK, self._name(part), what, advice)


def _change(verdict: Verdict, subject: str, what: str, advice: str = "") -> SchemaChange:
    return SchemaChange(verdict, f"{subject} {what}", advice, subject=subject)


def _retyping_remedy(old: Part, new: Part) -> str:
    if old.retired:
        return "Older calls still hold the retired one, so choose another name"
    tags = [it.tag for it in old.records if it.tag_field == "_type"]
    if tags and Layout() in new.records:
        lines = " or ".join(f'`__tag__ = "{it}"`' for it in tags)
        return f"Calls name the class that remains, so write its name in its body: {lines}"
    if is_decided_by_value(old, new):
        return "Accept both the old and the new in one release, and remove the old in the next"
    if old.labels - {"null"} == {"str"} and not keeps_encoding(old, new):
        return (
            "A call can go from str straight to a StrEnum or a Literal, without a union. While a stored "
            "class needs the union, let the call take a copy of that class that keeps str. For any other "
            "type, keep str, mark it with Retired(), and add one with another name"
        )
    return "Restore its type. You can mark it with Retired(), and add one with another name"
