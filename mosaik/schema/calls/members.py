"""Compare the types that two schemas give one part of a call. A call holds values, not classes."""

import re
from typing import Final

from mosaik.schema.calls.tree import Pairs, Part

_INTEGER: Final = re.compile(r"-?\d+")


def kind_of_constant(label: str) -> str:
    """Return "str" or "int" for the label of a value of an enum or a Literal, and otherwise ""."""
    if label.startswith('"'):
        return "str"
    return "int" if _INTEGER.fullmatch(label) else ""


def has_text_form(part: Part) -> bool:
    """Return True if the texts of a part are those of a `TextForm`."""
    return any(label.startswith("text(") for label in part.labels)


def lost_members(old: Part, new: Part) -> list[str]:
    """Return the members of ``old`` that ``new`` lacks. A `str` or an `int` includes its constants."""
    general = set[str]() if has_text_form(new) else new.labels
    return sorted(it for it in old.members - new.members if kind_of_constant(it) not in general)


def keeps_encoding(old: Part, new: Part) -> bool:
    """Return False if shared values differ: a `TextForm` labels every text, and `JsonValue` narrows `Any`."""
    return not any(it.startswith("text(") or it == "json" for it in old.labels ^ new.labels)


def is_decided_by_value(one: Part, other: Part) -> bool:
    """Return True if an encoded value shows whether both parts take it, and then means the same to both."""
    ours, theirs = lost_members(one, other), lost_members(other, one)
    is_plain = all(
        kind_of_constant(it) or it in ("null", "int", "float") or it.startswith(("class ", "flag "))
        for it in ours + theirs
    )
    return keeps_encoding(one, other) and (is_plain or not ours or not theirs)


def narrowed_parts(pairs: Pairs) -> dict[Part, Part]:
    """Return the parts of the first tree that have a member which their part of the second lacks."""
    return {old: new for old, new in pairs.parts if is_narrowed(old, new)}


def is_narrowed(old: Part, new: Part) -> bool:
    """Return True if ``new`` refuses some values of ``old``, and reads the others alike."""
    return bool(lost_members(old, new)) and is_decided_by_value(old, new)
