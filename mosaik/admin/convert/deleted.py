"""Convert the retired arguments and fields that the code has deleted.

Held calls and the fingerprints of keys still have them, and only the text of mosaik 0.12 describes them. That
has an item for each part, such as ``"put.order.note": "null | str, at position 2"``.
"""

import ast
import json
import re
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from mosaik.admin.convert.old_formats import RETIRED_PREFIX
from mosaik.schema.wire import Deleted, DeletedParts, Form, Nested, Retirement, ShortSlot, Slot

_NOTES: Final = re.compile(
    r"(?:, at position (\d+))?(?:, since (\d+))?(?:, default (\w+))?(, optional)?\Z"
)
_TEXT: Final = r'"(?:\\.|[^"\\])*"'
_LABELS: Final = re.compile(rf"((?:{_TEXT}|.)+?)(?: \| |\Z)")
_RECORD: Final = re.compile(r"(record|model|tuple)(?: with (.+?)=('.*'|\".*\"|-?\d+))?")
#: A member of a `TextForm` that lists its values, and one of those.
_TEXT_MEMBER: Final = re.compile(rf"(@\w+:)((?:(?:{_TEXT}|-?\d+),?)+)")
_TEXT_VALUE: Final = re.compile(rf"{_TEXT}|-?\d+")


class _Retirement(msgspec.Struct):
    default: bytes
    order: tuple[str, ...]


def read_deleted(text: Mapping[str, str]) -> DeletedParts:
    """Return the deleted parts in a history of mosaik 0.12. Their defaults still have the old times."""
    found: DeletedParts = {}
    for key, mark in text.items():
        if (path := key.removeprefix(RETIRED_PREFIX)) != key:
            old, parser = msgspec.json.decode(mark, type=_Retirement), _Parser(text)
            slot = parser.slot(path, Retirement(old.default, old.order))
            record, _, name = path.rpartition(".")
            found.setdefault(record, {})[name] = Deleted(slot, parser.forms)
    return found


class _Parser:
    """Reads one part. It names the class of each record after its path."""

    def __init__(self, text: Mapping[str, str]) -> None:
        self._text = text
        self.forms: Final[dict[str, tuple[Form, ...]]] = {}

    def _within(self, path: str, step: str) -> dict[str, str]:
        """Return the paths that are one step longer, by the group in the pattern ``step``."""
        pattern = re.compile(re.escape(path) + step)
        return {it[1]: it[0] for it in map(pattern.fullmatch, self._text) if it is not None}

    def slot(self, path: str, retired: Retirement | None = None) -> Slot:
        shape = self._text[path]
        notes = _NOTES.search(shape)
        assert notes is not None  # All of them are optional.
        position, since, default, optional = notes.groups()
        labels: list[str] = []
        records = [
            self._record(inner, found)
            for inner in self._within(path, r"\.([^.\[]+)").values()
            if (found := _RECORD.fullmatch(self._text[inner])) and found[2]
        ]
        for label in _LABELS.findall(shape[: notes.start()]):
            if found := _RECORD.fullmatch(label):
                records.append(self._record(path, found))
            elif label.startswith("same as "):  # The part can have only its default anyway.
                labels.append("any")
            elif label != "tagged":
                labels += _split_text_form(label)
        items = self._within(path, r"\[(\w+)\]")
        return Slot(
            labels=tuple(sorted(labels)),
            records=tuple(records),
            items={step: self.slot(inner) for step, inner in items.items()},
            position=None if position is None else int(position),
            since=int(since or 1),
            default=default or "",
            is_optional=optional is not None,
            retired=retired,
        )

    def _record(self, path: str, label: re.Match[str]) -> Nested:
        kind, tag_field, tag = label.groups()
        slots = {key: self.slot(it) for key, it in self._within(path, r"\.([^.\[]+)").items()}
        is_array = kind == "tuple"
        fields: dict[str, ShortSlot] = {
            key: it for key, it in slots.items() if (it.position is not None) == is_array
        }
        name = f"{kind} {path}"
        self.forms[name] = (Form(fields, is_array=is_array, is_model=kind == "model"),)
        return Nested(name, tag_field=tag_field or "", tag=tag and ast.literal_eval(tag))


def _split_text_form(label: str) -> Iterator[str]:
    """Make a constant of each text that an enum or a Literal has in a `TextForm`."""
    if not label.startswith("text("):
        yield label
        return
    yield _TEXT_MEMBER.sub(r"\1", label)
    for name, values in _TEXT_MEMBER.findall(label):
        yield from (json.dumps(f"{name}{json.loads(it)}") for it in _TEXT_VALUE.findall(values))
