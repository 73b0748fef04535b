"""Omit a class's `__tag__`, its name in the encoding, from calls to a receiver that expects no tag.

Theory of operation
-------------------
A class with `__tag__` sends that tag even outside a union, so that it can join one later. But a class that
gets `__tag__` when it is renamed has had no tag there, and old callers, timers and the command hashes of
idempotency keys have none. The code is the same in both cases, so the receiver's schema decides. For the
leader, that is the schema which the log has recorded, and so such a tag is never recorded. Decoding needs no
help: outside a union, a tag is optional.
"""

from collections.abc import Mapping
from typing import Any

from mosaik.encoding.wire_type import TAG_FIELD
from mosaik.machines.schema.calls.tree import Layout, Pairs, Part, RecordNode, Tree


def unknown_tags(own: Tree, receiver: Tree) -> frozenset[str | int]:
    """Return the class tags that this code's calls send where the receiver expects an untagged record."""
    parts = untagged_parts(own, receiver) if own != receiver else ()
    return frozenset(tag for tag in map(_optional_tag, parts) if tag is not None)


def untagged_parts(tagged: Tree, plain: Tree) -> set[Part]:
    """Return the arguments and fields whose class has a tag in ``tagged``, but not in ``plain``."""
    pairs = _PairsAcrossTags(tagged, plain).parts
    return {ours for ours, theirs in pairs if Layout() in theirs.records.keys() - ours.records}


class _PairsAcrossTags(Pairs):
    def _add_records(
        self, ours: Mapping[Any, RecordNode], theirs: Mapping[Any, RecordNode]
    ) -> None:
        if Layout() in theirs:
            ours = {key if key.is_array else Layout(): each for key, each in ours.items()}
        super()._add_records(ours, theirs)


def _optional_tag(part: Part) -> str | int | None:
    maps = [layout for layout in part.records if not layout.is_array]
    return maps[0].tag if len(maps) == 1 and maps[0].tag_field == TAG_FIELD else None
