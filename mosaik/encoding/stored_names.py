"""Find and check *stored names*: the old names under which renamed fields and enum members stay in the log.

A field declares its stored name with `StoredAs`, and an enum with `__stored_as__`.
"""

from collections.abc import Mapping
from enum import Enum, EnumType
from functools import lru_cache
from typing import Annotated, Any, Final, get_args, get_origin

import msgspec

from mosaik.encoding.annotations import annotations_within, parts_of
from mosaik.encoding.records import StoredAs, fields_of, is_record

#: The keys that an encoded record may have besides its fields.
_RESERVED: Final = ("_type", "_unset", "_extra")
#: The rules of msgspec's `rename`, and a name that each of them spells differently.
_SPELLINGS: Final = ("lower", "upper", "camel", "pascal", "kebab")
_PROBE: Final = "mosaik_probeName"


@lru_cache(maxsize=1024)
def stored_names(cls: Any) -> Mapping[str, str]:
    """Return the stored name of each renamed field or enum member, by its name in the code.

    It is empty for most classes. An invalid `StoredAs` or `__stored_as__` raises `TypeError`.
    """
    if isinstance(cls, EnumType):
        return _of_members(cls)
    try:
        fields = fields_of(cls) if is_record(cls) else ()
    except NameError, TypeError:  # Declaring such a class reports it.
        return {}
    renamed = {it.name: it.stored_name for it in fields if it.stored_name != it.name}
    for name, stored in renamed.items():
        if issubclass(cls, dict):
            raise TypeError(
                f"{cls.__name__}.{name} cannot have StoredAs, because a TypedDict is stored as a "
                f"plain dict; keep the key {stored!r}"
            )
        if stored in _RESERVED or stored.startswith("__"):
            raise TypeError(f"{cls.__name__}.{name} cannot be stored as the reserved {stored!r}")
    require_distinct(cls.__name__, {it.name: it.stored_name for it in fields})
    return renamed


def _of_members(cls: Any) -> dict[str, str]:
    marks: Any = getattr(cls, "__stored_as__", {})
    members: Mapping[str, Enum] = cls.__members__
    if marks.__class__ is not dict or not all(
        name in members and type(old) is str and old and "|" not in old
        for name, old in marks.items()
    ):
        raise TypeError(
            f"{cls.__name__}.__stored_as__ must be a dict from the names of its members to their "
            f'earlier names, as in {{"NEW": "OLD"}}, not {marks!r:.100}'
        )
    # A member may keep its earlier name as an alias.
    named = (name for name, it in members.items() if name == it.name or name != marks.get(it.name))
    require_distinct(cls.__name__, {name: marks.get(name, name) for name in named})
    return {name: old for name, old in marks.items() if name != old}


def require_distinct(owner: str, stored: Mapping[str, str]) -> None:
    """Raise `TypeError` if two names in the code have one stored name."""
    first: dict[str, str] = {}
    for name, each in stored.items():
        if first.setdefault(each, name) != name:
            raise TypeError(
                f"{owner}.{first[each]} and {owner}.{name} are both stored as {each!r}; give the "
                "newer one a stored name that was never used"
            )


def inverted(stored: Mapping[str, str]) -> dict[str, str]:
    """Return the reverse of `stored`: a mapping from each stored name to the name in the code.

    Another version of the code may have stored a different field under a renamed field's new name. That key
    is mapped to a name that no class has, so that it is not mistaken for the renamed field.
    """
    return {name: f"{name} (as stored)" for name in stored} | {it: n for n, it in stored.items()}


def describe_collision(cls: Any, name: str) -> str:
    """Return the error message for an undeclared attribute that has a renamed field's old or new name."""
    field, stored = next(pair for pair in stored_names(cls).items() if name in pair)
    remedy = f"use {field}" if name == stored else "give the field another name in the code"
    return (
        f"a {cls.__name__} has an attribute or extra field {name!r} besides its field {field}, "
        f"which is stored as {stored!r}; {remedy}"
    )


@lru_cache(maxsize=1024)
def stored_keys(cls: Any) -> Mapping[str, str]:
    """Return the stored key of each renamed field of a class, by the key that msgspec would write for it.

    These are the keys in an encoded call or event. The result differs from `stored_names` for a msgspec
    struct that changes the spelling of its keys, for example to camel case.
    """
    renamed = stored_names(cls) if is_record(cls) else dict[str, str]()
    if not renamed or not issubclass(cls, msgspec.Struct):
        return renamed
    # msgspec does not reveal the rule of a struct, but a subclass inherits it.
    probed = _key_of(_PROBE, bases=(cls,))
    rule = next((it for it in _SPELLINGS if _key_of(_PROBE, rename=it) == probed), None)
    keys = dict(zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True))
    stored = keys | {
        name: _key_of(old, rename=rule)
        for name, old in renamed.items()
        if keys[name] == _key_of(name, rename=rule)  # A key that was chosen by hand stays.
    }
    require_distinct(cls.__name__, stored | {"tag_field": cls.__struct_config__.tag_field or ""})
    return {key: stored[name] for name, key in keys.items() if key != stored[name]}


def _key_of(name: str, **options: Any) -> str:
    struct = msgspec.defstruct("Probe", [name], kw_only=True, **options)
    return struct.__struct_encode_fields__[-1]


def check_stored_names(of: Any) -> None:
    """Raise `TypeError` for a `StoredAs` or `__stored_as__` in a type that is invalid or has no effect."""
    for path, part in annotations_within(of):
        cls, marks = get_origin(part) or part, _marks_of(part)
        if len(marks) > 1 or StoredAs in marks:
            raise TypeError(
                f'{path or part} takes one StoredAs, with its first name, as in StoredAs("fax")'
            )
        for each in (cls, *(it.__class__ for it in get_args(part))):  # A `Literal` has members.
            if isinstance(each, EnumType):
                stored_names(each)
        if not is_record(cls):
            if any(_marks_of(inner) for _, inner in parts_of(part, path)):
                raise TypeError(
                    f"StoredAs has no effect inside {path or part}; put it around the whole type, "
                    'as in Annotated[str | None, StoredAs("fax")]'
                )
        elif hasattr(cls, "__stored_as__"):
            raise TypeError(
                f"{cls.__name__} is no enum, so __stored_as__ has no effect; mark a renamed field "
                "with StoredAs, and a renamed class with __tag__"
            )
        else:
            stored_keys(cls)


def _marks_of(part: Any) -> list[Any]:
    metadata = get_args(part)[1:] if get_origin(part) is Annotated else ()
    return [each for each in metadata if each is StoredAs or isinstance(each, StoredAs)]
