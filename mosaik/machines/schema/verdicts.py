"""Decide for each kind of schema change what it needs before it can be deployed, and word the message.

That decision is the change's `Verdict`. If the changed class is used in several ways, such as stored and
returned, the strictest verdict applies.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from mosaik.machines.schema.compare import Change, Kind
from mosaik.machines.schema.model import Role
from mosaik.primitives.call_names import TASK_PREFIX
from mosaik.state_machine.protocol.schema_change import SchemaChange, Verdict


class _Rule(NamedTuple):
    """The verdict and the message templates for one kind of schema change.

    The templates can use the fields of a `Change`, the group's current machine `version` and the `next` one.
    They can also use `instead`, the advice to add a new command or task instead of changing the existing one.
    """

    verdict: Verdict
    text: str
    advice: str = ""
    ends_rollback: bool = False


_CHANGED: Final = "{subject} was changed from {old} to {new}"
_CONVERT: Final = "convert the values in migrate(), with version={next} on the machine"
_NEW_CLASS: Final = (
    f"Restore it. Or add a class with another name, declare a union of both, and {_CONVERT}"
)
_OTHER_FIELD: Final = (
    "Restore it. Add one with another name and a constant default, mark the old one with Retired()"
)
_NEW_KEYS: Final = (
    "Restore it. Or add a class and an attribute with other names, copy the entries in migrate(), with "
    "version={next} on the machine, and mark the old attribute with Retired()"
)
_OLDER_CODE: Final = "If this is older code or another branch, deploy code that has it"

_RULES: Final = {
    Kind.RENAMED: _Rule(Verdict.FREE, "{subject} was renamed to {new}"),
    Kind.CLASS_RENAMED: _Rule(
        Verdict.FREE,
        "{subject} was renamed to {new}",
        "Clients with the other name read it as Unknown. To avoid that, set __tag__ = {old!r}",
    ),
    Kind.RETIRED: _Rule(Verdict.FREE, "{subject} is retired", "Its values will be deleted"),
    Kind.INDEX_REMOVED: _Rule(Verdict.FREE, "{subject} was removed"),
    Kind.ADDED: _Rule(Verdict.ADDITION, "{subject}", ends_rollback=True),
    Kind.FIELD_ADDED: _Rule(Verdict.ADDITION, "{subject}", ends_rollback=True),
    Kind.WIDENED: _Rule(Verdict.ADDITION, "{new} in {subject}", ends_rollback=True),
    Kind.ROOM_ADDED: _Rule(Verdict.ADDITION, "room for other attributes in {subject}"),
    Kind.OPTIONS_CHANGED: _Rule(Verdict.ADDITION, _CHANGED),
    Kind.INDEX_ADDED: _Rule(Verdict.ADDITION, "{subject}"),
    Kind.INDEX_CHANGED: _Rule(Verdict.ADDITION, _CHANGED, "It will be built again"),
    Kind.REMOVED: _Rule(Verdict.NARROWING, "{subject} was removed", "No stored value may need it"),
    Kind.REQUIRED_KEY_REMOVED: _Rule(
        Verdict.NARROWING, "{subject} was removed", "No stored value may need it"
    ),
    Kind.NARROWED: _Rule(Verdict.NARROWING, _CHANGED, "The stored values must allow that"),
    Kind.CONVERTED: _Rule(
        Verdict.NARROWING,
        _CHANGED,
        "The stored values must allow that. Commands wait while they are converted",
        ends_rollback=True,
    ),
    Kind.ATTRIBUTE_REMOVED: _Rule(
        Verdict.NARROWING,
        "{subject} was removed",
        "A node refuses that if it holds data. To delete the data, write `{new}`",
    ),
    Kind.ROOM_REMOVED: _Rule(
        Verdict.NARROWING,
        "{subject} has no room for other attributes than its fields",
        "No stored value may have one",
    ),
    Kind.EXTRA_DECLARED: _Rule(
        Verdict.NARROWING,
        "{subject} may be stored as an extra field",
        "It keeps those values, which must be {new}",
    ),
    Kind.UNMARKED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed or renamed, but the stored state has it",
        'To rename it, write `NEW: Annotated[TYPE, StoredAs("{old}")]`. To remove it, keep it for one '
        f"release as `{{new}}`. {_OLDER_CODE}",
    ),
    Kind.RETIRED_TOO_EARLY: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} is retired, but version {version} is in force and has it",
        "Mark it with Retired(). If migrate() needs its values, also declare the machine with "
        "version={next}",
    ),
    Kind.RETIRED_IN_SET: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} is retired, but that could merge items of a set which differ only in it",
        "Keep it. Or add a set with another class of items, copy them in migrate(), and mark the old "
        "set with Retired()",
    ),
    Kind.RETYPED: _Rule(
        Verdict.NEEDS_MARK,
        f"{_CHANGED}, but the stored values keep their type",
        f"Declare `{{old}} | {{new}}`, and {_CONVERT}. The next release can drop `{{old}}`",
    ),
    Kind.NO_UNION: _Rule(
        Verdict.NEEDS_MARK,
        f"{_CHANGED}, but the stored values keep their type",
        f"{_OTHER_FIELD}, and move any index or backfill to the new one. Copy the values in migrate(), "
        "with version={next} on the machine",
    ),
    Kind.CLASS_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} has lost the class {old} and gained {new}, but the stored state may hold {old}",
        "If it was renamed, give the class `__tag__ = {old!r}`. If a new class has the same name, "
        "give that one another tag. Otherwise keep it in the union, and remove it in a later release",
    ),
    Kind.MEMBER_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed or renamed, and {new} is new",
        'If it was renamed, keep its value and write `__stored_as__ = {{"{new}": "{old}"}}` in the '
        "enum. Otherwise keep it in this release, and give {new} a value of its own",
    ),
    Kind.PRIVATE_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed or renamed, and {new} is new",
        f"Declare both. If it was renamed, {_CONVERT}. The next release can drop {{old}}",
    ),
    Kind.VALUE_CHANGED: _Rule(
        Verdict.NEEDS_MARK,
        f"the value of {_CHANGED}, so stored values would become other members",
        "Restore it, and give new members new values. With auto(), add them at the end, and write "
        "out the old value of a renamed member",
    ),
    Kind.FLAG_PINNED: _Rule(
        Verdict.NEEDS_MARK,
        f"the value of {_CHANGED}, because only Python 3.14 keeps a flag negative, so it would not be "
        "found in an index or in a tuple that is a key",
        "With the earlier Python and value, remove those indexes, or move those rows to an attribute with "
        "another type of key. Then give the member a value that is not negative",
    ),
    Kind.VALUE_RESERVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} has the value of the removed {old}, which clients and events may still hold",
        'Give it another value. If it means the same, write `__stored_as__ = {{"{new}": "{old}"}}`',
    ),
    Kind.FIELD_RESERVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} has the name of a retired field, which clients, results and events may still hold",
        'Write `{new}: Annotated[TYPE, StoredAs("{old}_2")]`. If this is older code, deploy the newer',
    ),
    Kind.TAG_RESERVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} has the name of an earlier class, which rows, clients or events may still hold",
        'Give it `__tag__ = "{old}2"`',
    ),
    Kind.KEY_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed or renamed, but the stored dicts have that key",
        f"Declare both keys as NotRequired[...], and {_CONVERT}. The next release can drop {{old}}",
    ),
    Kind.REQUIRED_KEY_ADDED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was added, but the stored dicts lack it",
        "Write `{new}: NotRequired[TYPE]`. It can be required once every stored dict has it",
    ),
    Kind.ENUM_VALUES: _Rule(
        Verdict.NEEDS_MARK,
        "use_enum_values was changed for {subject}, but the stored values keep their form",
        _NEW_CLASS,
    ),
    Kind.KIND_CHANGED: _Rule(Verdict.NEEDS_MARK, _CHANGED, _NEW_CLASS),
    Kind.KEY_ORDER: _Rule(
        Verdict.NEEDS_MARK,
        f"the base of {_CHANGED}, so its members would not be found as keys",
        _NEW_KEYS,
    ),
    Kind.KEY_EQUALITY: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was compared {old} and is now compared {new}, so keys could merge or not be found",
        _NEW_KEYS,
    ),
    Kind.INDEX_MISUSED: _Rule(Verdict.NEEDS_MARK, _CHANGED, "Give the new one another name"),
}
_NO_RULE: Final = _Rule(
    Verdict.NEEDS_MARK, f"{_CHANGED}, which may change stored values", "Restore it"
)
_NO_DEFAULT: Final = _Rule(
    Verdict.NEEDS_MARK,
    "{subject} was added, but the stored values lack it, and {old}",
    "Give it a constant default, as in `{new}: TYPE | None = None`. To give each stored value its own, "
    "set it in migrate(), with version={next} on the machine. The next release can change the default, "
    "and drop `| None`",
)

_RETURNED: Final = "results, events or rejections"
_UNREADABLE: Final = "An earlier result or event that needs it can no longer be read"
_OTHER_CLASS: Final = "Restore it. Or add a class with another name, and declare a union of both"
#: The rules for what is returned, where they differ. No migration reaches a client or a cached result.
_RULES_OF_RETURNED: Final = {
    Kind.RETIRED: _Rule(
        Verdict.ADDITION, "{subject} is retired", "Clients that still read it will be refused"
    ),
    Kind.ADDED: _Rule(Verdict.FREE, "{subject} was added"),
    Kind.FIELD_ADDED: _Rule(Verdict.FREE, "{subject} was added", ends_rollback=True),
    Kind.WIDENED: _Rule(
        Verdict.FREE,
        "{new} was added to {subject}",
        "Clients with older code do not expect it, and read a new class or literal as Unknown",
    ),
    Kind.ROOM_ADDED: _Rule(Verdict.FREE, "{subject} has room for other attributes"),
    Kind.REMOVED: _Rule(Verdict.FREE, "{subject} was removed", _UNREADABLE),
    Kind.UNMARKED: _RULES[Kind.UNMARKED]._replace(
        text=f"{{subject}} was removed or renamed, but {_RETURNED} have it"
    ),
    Kind.RETYPED: _Rule(
        Verdict.NEEDS_MARK,
        f"{_CHANGED}, but earlier {_RETURNED} keep their type, and older clients expect it",
        "Declare `{old} | {new}`. The next release can drop `{old}`",
    ),
    Kind.NO_UNION: _Rule(
        Verdict.NEEDS_MARK,
        f"{_CHANGED}, but earlier {_RETURNED} keep their type, and older clients expect it",
        _OTHER_FIELD,
    ),
    Kind.CLASS_REPLACED: _RULES[Kind.CLASS_REPLACED]._replace(
        text="{subject} has lost the class {old} and gained {new}, but earlier "
        f"{_RETURNED} may hold {{old}}"
    ),
    Kind.PRIVATE_REPLACED: _RULES[Kind.PRIVATE_REPLACED]._replace(
        advice="Declare both. The next release can drop {old}"
    ),
    Kind.VALUE_CHANGED: _RULES[Kind.VALUE_CHANGED]._replace(
        text=f"the value of {_CHANGED}, so earlier values would become other members"
    ),
    Kind.REQUIRED_KEY_REMOVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed, but older clients expect that key",
        "Write `{old}: NotRequired[TYPE]`. The next release can drop it",
    ),
    Kind.KEY_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        f"{{subject}} was removed or renamed, but {_RETURNED} have that key",
        "Declare both keys as NotRequired[...]. The next release can drop {old}",
    ),
    Kind.REQUIRED_KEY_ADDED: _Rule(
        Verdict.NEEDS_MARK,
        f"{{subject}} was added, but earlier {_RETURNED} lack it",
        "Write `{new}: NotRequired[TYPE]`. A later release can require it",
    ),
    Kind.ENUM_VALUES: _Rule(
        Verdict.NEEDS_MARK,
        f"use_enum_values was changed for {{subject}}, but earlier {_RETURNED} keep their form",
        _OTHER_CLASS,
    ),
    Kind.KIND_CHANGED: _Rule(Verdict.NEEDS_MARK, _CHANGED, _OTHER_CLASS),
}
_NO_DEFAULT_OF_RETURNED: Final = _Rule(
    Verdict.NEEDS_MARK,
    f"{{subject}} was added, but earlier {_RETURNED} lack it, and {{old}}",
    "Give it a constant default, as in `{new}: TYPE | None = None`",
)
_RETIRING_LINE: Final = "`{old}: Annotated[TYPE, Retired()] = DEFAULT`"
_NOT_HELD: Final = "is refused, and no timer or task may hold one"
_REPLACE: Final = "mark it with Retired(), and add one with another name. {instead}"
#: The rules for arguments. Those for the members of an enum are the same as in the state.
_RULES_OF_SENT: Final = {
    Kind.CALL_REMOVED: _Rule(
        Verdict.FREE,
        "{subject} was removed or renamed",
        "Callers that still send it are refused, and no timer may hold it",
    ),
    Kind.TASK_REMOVED: _Rule(
        Verdict.FREE,
        "{subject} was removed or renamed",
        "Its pending calls wait for it. To rename it, pass the old name= to @task",
    ),
    Kind.MODEL_CHANGED: _Rule(Verdict.FREE, "{subject} {new} a Pydantic model"),
    Kind.RETIRED_DELETED: _Rule(Verdict.FREE, "{subject} was retired, and is no longer declared"),
    Kind.OMISSION_ENDED: _Rule(Verdict.FREE, "{subject} has lost {old}", ends_rollback=True),
    Kind.CALL_ADDED: _Rule(Verdict.ADDITION, "{subject}"),
    Kind.WIDENED: _Rule(Verdict.ADDITION, "{new} of {subject}"),
    Kind.RETIRED: _Rule(
        Verdict.NARROWING,
        "{subject} is retired",
        f"A call with another value than its default {_NOT_HELD}",
    ),
    Kind.NARROWED: _Rule(
        Verdict.NARROWING,
        "{subject} no longer accepts {old}",
        f"A call with such a value {_NOT_HELD}",
    ),
    Kind.UNMARKED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was removed or renamed",
        'If it was renamed, write `NEW_NAME: Annotated[TYPE, StoredAs("{old}")]`. To remove it, keep '
        f"it as {_RETIRING_LINE} until that is in force. If this is older code, deploy the newer code "
        "again",
    ),
    Kind.EXTRA_REMOVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} holds the extra fields of a model",
        "Keep extra='allow'. {instead}",
    ),
    Kind.MOVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} was moved",
        "Restore the order, and add new fields last. {instead}",
    ),
    Kind.KEY_MOVED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} would arrive in another field, because {old} is now encoded as {new!r}",
        "Encode {old} as {hint!r} again. {instead}",
    ),
    Kind.PRESENCE_CHANGED: _Rule(
        Verdict.NEEDS_MARK, "{subject} became {new}", "Undo that. {instead}"
    ),
    Kind.RETYPED: _Rule(Verdict.NEEDS_MARK, _CHANGED, f"Restore its type. You can {_REPLACE}"),
    Kind.ENUM_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} has another enum, so a call that holds {old} would run with {new}",
        'If the members were renamed, write `__stored_as__ = {{"NEW": "OLD"}}` in the enum, and keep '
        f"their values. Otherwise restore its type, {_REPLACE}",
    ),
    Kind.VALUES_REPLACED: _Rule(
        Verdict.NEEDS_MARK,
        _CHANGED,
        "Accept both the old and the new in one release, and remove the old in the next. {instead}",
    ),
    Kind.TAG_REMOVED: _Rule(
        Verdict.NEEDS_MARK,
        _CHANGED,
        "Calls name the class that remains, so write its name in its body: {hint}. {instead}",
    ),
    Kind.TEXT_LABELLED: _Rule(
        Verdict.NEEDS_MARK,
        _CHANGED,
        "A call can go from str straight to a StrEnum or a Literal, without a union. For any other "
        f"type, keep str, {_REPLACE}",
    ),
    Kind.RETIRED_RETYPED: _Rule(
        Verdict.NEEDS_MARK,
        _CHANGED,
        "Older calls still hold the retired one, so choose another name. {instead}",
    ),
    Kind.RETIRED_DISPLACED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} is retired, but another field has taken its position",
        f"Keep {_RETIRING_LINE} in its place",
    ),
    Kind.RETIRED_DEFAULT_CHANGED: _Rule(
        Verdict.NEEDS_MARK,
        "{subject} is retired, but its default was changed",
        "Restore it, or delete the line",
    ),
    Kind.OMISSION_ADDED: _Rule(
        Verdict.NEEDS_MARK, "{subject} is in force without {new}", "Remove {new}"
    ),
    Kind.OMISSION_LOST: _Rule(Verdict.NEEDS_MARK, "{subject} has lost {old}", "Restore {old}"),
    Kind.OMITTED_DEFAULT_CHANGED: _Rule(
        Verdict.NEEDS_MARK,
        "the default of {subject} was changed, but its callers leave it out",
        "{hint}",
    ),
}
_NO_DEFAULT_OF_SENT: Final = _Rule(
    Verdict.NEEDS_MARK,
    "{subject} is new, and has no default or one that varies",
    "Give it a constant default, as in `{new}: TYPE | None = None`. {instead}",
)
#: The remedies for these need a union or an optional key, which calls refuse.
_NEEDING_A_COPY: Final = (
    Kind.RETYPED,
    Kind.KEY_REPLACED,
    Kind.REQUIRED_KEY_ADDED,
    Kind.REQUIRED_KEY_REMOVED,
    Kind.ENUM_VALUES,
    Kind.KIND_CHANGED,
)
_COPY: Final = (
    "Calls take this class too, so first give them unchanged copies of their classes. In a union, a copy "
    "needs the name of the original as its __tag__"
)
_OF_LOG: Final = Role.STORED | Role.SENT | Role.RETURNED


def judge(change: Change, version: int, default_flaw: Callable[[str, str], str]) -> SchemaChange:
    """Return whether a schema change can be deployed, with a message and advice for the developer.

    `version` is the group's current machine version. `default_flaw` says why the default of a new field
    cannot be filled into values that were written earlier, or returns "". The schema cannot tell that,
    because finding out requires calling the field's default factory.
    """
    flaw = default_flaw(*change.field) if change.kind is Kind.FIELD_ADDED else ""
    rules = [
        _rule(change.kind, it, has_flaw=bool(flaw)) for it in change.roles & _OF_LOG or change.roles
    ]
    rule = max(rules, key=lambda each: [*Verdict].index(each.verdict))
    if not change.roles & _OF_LOG:
        rule = _for_query(rule, change.kind)
    words = {**change._asdict(), "old": flaw or change.old, "version": version, "next": version + 1}
    words["instead"] = _new_call(change.call, version)
    text, advice = rule.text.format_map(words), rule.advice.format_map(words)
    if change.is_sent and change.kind in _NEEDING_A_COPY and rule.verdict is Verdict.NEEDS_MARK:
        advice = f"{advice}. {_COPY}"
    return SchemaChange(rule.verdict, text, advice, rule.ends_rollback, change.subject)


def _new_call(name: str, version: int) -> str:
    if name.startswith(TASK_PREFIX):
        return "Or add a task with another name, and keep this one while it has calls"
    return (
        f'Or make it a new command with `@command(name="{name}_v{version + 1}")`, and keep the old '
        "method for as long as a caller or a timer needs it"
    )


def _rule(kind: Kind, role: Role, *, has_flaw: bool) -> _Rule:
    rule = _RULES.get(kind, _NO_RULE)
    if role in (Role.SENT, Role.QUERY_SENT):
        return _NO_DEFAULT_OF_SENT if has_flaw else _RULES_OF_SENT.get(kind, rule)
    if role is Role.STORED:
        return _NO_DEFAULT if has_flaw else rule
    if has_flaw:
        return _NO_DEFAULT_OF_RETURNED
    if rule.verdict is Verdict.NARROWING:  # Only stored values can be checked.
        rule = _Rule(Verdict.FREE, rule.text, _UNREADABLE)
    return _RULES_OF_RETURNED.get(kind, rule)


def _for_query(rule: _Rule, kind: Kind) -> _Rule:
    """Return a more lenient rule for a schema change that affects only queries.

    No query or query result is stored, so the change can only break a client that runs another release.
    """
    if rule.verdict is Verdict.ADDITION and kind is not Kind.RETIRED:
        return _Rule(Verdict.FREE, f"{rule.text} was added")
    is_harmless = rule.verdict is Verdict.FREE and kind not in (
        Kind.CALL_REMOVED,
        Kind.REMOVED,
        Kind.NARROWED,
    )
    advice = rule.advice if is_harmless else "Callers with the old code may fail"
    return _Rule(Verdict.FREE, rule.text, advice)
