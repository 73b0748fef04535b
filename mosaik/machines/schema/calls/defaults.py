"""Find and encode the defaults of the arguments and fields that an encoded command or query may omit."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any

from msgspec import UNSET

from mosaik.encoding.annotations import union_members
from mosaik.encoding.codec import Codec
from mosaik.encoding.records import UNVERSIONED, fields_of
from mosaik.encoding.schema import described_fields
from mosaik.encoding.wire_type import EXTRA_FIELDS, extended, omitted_tags, without_tags
from mosaik.errors import CodecError
from mosaik.machines.schema.calls.retired import deleted_parts, retired_defaults
from mosaik.machines.schema.calls.tree import Pairs, Tree, Trees
from mosaik.machines.schema.constant_defaults import constant_default


def call_defaults(
    call_type: Any,
    version: int,
    paths: Collection[str] | None = None,
    recorded: Mapping[str, bytes] = {},
) -> dict[str, bytes]:
    """Return the encoded defaults of a call's arguments and fields, by paths such as ``put.order.note``.

    ``call_type`` may also be a union of calls. A default that varies, or is not of its type, is left out. If
    ``paths`` is given, only those defaults are computed. A default in ``recorded``, from the log, replaces
    that of the code. It does so only if it is of the declared type, because it may stem from a release that
    was rolled back.
    """
    defaults: dict[str, bytes] = {}
    for call in union_members(call_type) if paths is None or paths else ():
        for path, (cls, name) in described_fields(call, version).items():
            if (paths is None or path in paths) and (
                default := encoded_field_default(call, cls, name)
            ):
                is_recorded = path in recorded and _is_of_field(recorded[path], cls, name)
                defaults[path] = recorded[path] if is_recorded else default
    return defaults


def unfit_defaults(call: Any, version: int, recorded: Mapping[str, bytes]) -> list[str]:
    """Return the paths of a call's arguments and fields whose default in ``recorded`` has the wrong type.

    ``recorded`` holds the encoded defaults from the log, by paths such as ``put.order.note``.
    """
    return [
        path
        for path, (cls, name) in described_fields(call, version).items()
        if path in recorded and name != EXTRA_FIELDS and not _is_of_field(recorded[path], cls, name)
    ]


def _is_of_field(encoded: bytes, cls: Any, name: str) -> bool:
    for field in fields_of(cls):
        if field.name == name:
            with suppress(CodecError):
                codec = Codec[Any](extended(field.annotation))
                value = codec.decode(encoded)  # `_missing_` may return another member.
                return not isinstance(value, Enum) or codec.encode(value) == encoded
    return False


def encoded_field_default(call: Any, cls: Any, name: str) -> bytes:
    """Return a field's constant default, encoded as in a call, or b"" if it has none."""
    if name == EXTRA_FIELDS:
        return Codec[Any](Any).encode({})
    for field in fields_of(cls):
        if field.name == name and field.default is not UNSET:
            with suppress(TypeError, CodecError):
                # No call depends on the default of a retired field.
                is_retired = field.retired == UNVERSIONED
                default = field.fixed_default() if is_retired else constant_default(field)
                codec = Codec[Any](without_tags(extended(field.annotation), omitted_tags(call)))
                # Decoding gives the value as a command sees it, such as 0.0 for a float that is written as 0.
                return codec.encode_canonical(codec.decode(codec.encode(default)), keep_zones=True)
    return b""


def optional_paths(call_type: Any, version: int) -> set[str]:
    """Return the paths of the arguments and fields that have a default, without calling any factory."""
    return {
        path
        for call in union_members(call_type)
        for path, (cls, name) in described_fields(call, version).items()
        if not any(it.name == name and not it.has_default for it in fields_of(cls))
    }


def added_defaults(
    call_type: Any, version: int, pairs: Pairs, earlier: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the encoded defaults of the arguments and fields that a new release adds, by path.

    Those with a `Since` annotation are left out, because the schema itself holds their defaults. ``pairs``
    matches the old calls with the new ones. A default in ``earlier`` overrides the default in the code.
    """
    paths = {part.path for part in pairs.new_fields() if part.slot.since == 1}
    return call_defaults(call_type, version, paths, earlier)


def omissible_defaults(
    call_type: Any,
    version: int,
    recorded: Tree,
    code: Trees,
    earlier: Mapping[str, bytes],
) -> dict[str, bytes]:
    """Return the defaults of the arguments and fields that stored calls and older callers may omit, by path.

    These are the ones that ``code`` adds to the ``recorded`` schema, the ones whose `Since` annotation was
    removed, and the ones in ``earlier``, whose paths may have changed. ``code`` is the schema of
    ``call_type`` in ``version``. `Since` names the version that added a field, and the schema itself holds
    the default of such a field.
    """
    pairs = Pairs(recorded, Tree(code.schema, deleted_parts(recorded, code.commands)))
    defaults = added_defaults(call_type, version, pairs, earlier)
    for old, new in pairs.parts:
        if default := earlier.get(old.path) or (not new.default and old.omitted):
            defaults[new.path] = default
    for part, default in retired_defaults(code.commands).items():
        if defaults.get(part.path, default) != default:  # It can stand for no other value now.
            del defaults[part.path]
    return defaults
