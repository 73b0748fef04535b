"""Convert the tags of mosaik's own classes in saved values, and the rejections of a `Machine`.

A tag has a module only if two declared classes share a name. For a class of mosaik that was its file, as in
``mosaik.machines.protocol.events.Event:Event``, and now it is ``mosaik.Event:Event``.
"""

import re
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from mosaik.admin.convert.old_formats import Inconvertible, OldContents
from mosaik.encoding.canonical import split_encoded
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.schema.contents import SpecContents
from mosaik.schema.model import Schema
from mosaik.schema.renames import renamed_history, renamed_keys, renamed_schema
from mosaik.state_machine.values.classes import decode_header
from mosaik.state_machine.values.copying import ancestry
from mosaik.state_machine.values.rejections import rejection_fields

_OLD_MODULE: Final = re.compile(r"\Amosaik\.(?:[a-z_0-9]+\.)+(?=[A-Z])")
#: The first byte of a result that a built-in machine has encoded by its type.
_TYPED: Final = b"\xc1"


class _Rejection(msgspec.Struct, omit_defaults=True):
    """A saved `Rejected`. Each value is an encoded result, with the text that may stand in for it.

    A `Machine` now adds the `fields` that the class had, and a reader takes any other for a gap.
    """

    names: list[tuple[str, str]]
    arguments: list[tuple[bytes, str]]
    attributes: dict[str, tuple[bytes, str]]
    fields: list[str] | None = None


def with_new_tags(contents: OldContents) -> OldContents:
    """Rename the classes in a spec. Rows keep their tags, which the spec then has as former ones."""
    schema, history = contents.state, contents.history
    tags = {*schema.classes, *history.removed_classes, *history.removed_members}
    renames = {tag: new for tag in tags if (new := _OLD_MODULE.sub("mosaik.", tag)) != tag}
    if not renames:
        return contents
    removed = renamed_keys(history.removed_classes, renames)
    fields = renamed_keys(contents.defaults.fields, renames)
    return contents._replace(
        state=renamed_schema(schema, renames),
        defaults=replace(contents.defaults, fields=fields),
        history=replace(renamed_history(history, renames), removed_classes=removed),
    )


def convert_result(result: bytes, definition: Definition | None = None) -> bytes:
    """Convert a cached result, whose classes no spec need have. A `Machine` has a ``definition``."""
    if not result or result.startswith(_TYPED):
        return result
    is_rejection, tokens = split_encoded(result)
    if not is_rejection:
        is_unchanged = tokens is None or b"mosaik." not in result
        return result if is_unchanged else encode([*map(_convert_token, tokens or ())])
    old = decode(result, type=_Rejection)
    arguments = [(convert_result(value), text) for value, text in old.arguments]
    attributes = {key: (convert_result(it), text) for key, (it, text) in old.attributes.items()}
    fields = None if definition is None else _fields_of(old, definition)
    return encode(_Rejection(old.names, arguments, attributes, fields))


def _fields_of(old: _Rejection, definition: Definition) -> list[str]:
    """Name what the class had, except an attribute of which only the `repr` was kept."""
    names = {*old.attributes}
    for cls in definition.rejections:
        if ancestry(cls)[0] in old.names:  # An attribute that was not set has the class's default.
            names.update(each.stored_name for each in rejection_fields(cls))
    return sorted(names - {name for name, (value, _) in old.attributes.items() if not value})


def _convert_token(token: Raw) -> object:
    """The first token of a class's first value is the number of its parts, and its header."""
    _, items = split_encoded(token)
    if items is None or not isinstance(encoded := decode(items[-1]), bytes):
        return token
    header = decode_header(encoded)
    return items[0], encode(replace(header, module=_OLD_MODULE.sub("mosaik.", header.module)))


def require_tagged(encoded_header: bytes, contents: SpecContents) -> None:
    """Refuse rows in which mosaik 0.11 has named a generic model by its class, although it has a tag."""
    name, bracket, _ = decode_header(encoded_header).name.partition("[")
    classes = (contents.schema or Schema()).classes
    if not bracket or name in classes or name in contents.history.former_tags:
        return
    if any(each.label == name for each in classes.values()):
        raise Inconvertible(
            f"mosaik 0.11 has saved the generic model {name} without its __tag__. Under 0.12.0, deploy "
            f'it with __tag__ = "{name}", run `mosaik upgrade` and `mosaik snapshot`, and back up again'
        )
