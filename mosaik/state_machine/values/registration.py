"""`register_type`: lets a machine store instances of a class that mosaik cannot encode by itself."""

from collections.abc import Callable
from inspect import isclass
from typing import Any, cast

from mosaik.encoding.records import FROZEN_DICTS
from mosaik.encoding.registered import CONVERTERS, Converter
from mosaik.encoding.sent_parts import splitter_of
from mosaik.encoding.text_classes import is_text_class
from mosaik.errors import CodecError, ConfigError
from mosaik.state_machine.values.shapes import ATOMS, STANDARD, shape_of


def register_type[T](
    cls: type[T], *, encode: Callable[[T], bytes], decode: Callable[[bytes], T]
) -> None:
    """Allow the instances of a class in state, results, arguments and events.

    Call it in every member and client, before a machine that names the class is defined. The name of the
    class and the bytes are stored, so every later release must be able to read them.

    mosaik saves the whole value whenever its bytes change. In an argument, a registered class can share a
    union only with None. A registration does not cover subclasses. For example, convert a numpy scalar,
    such as the result of ``sum()``, with ``.item()``.

    Args:
        cls: The exact class of the values. If it defines a hash, they can be keys, and are saved
            without their identity.
        encode: Returns the bytes of a value, which must be the same while the value is unchanged.
        decode: Returns a new value. It gets bytes from clients too, so it must not use `pickle`.

    Raises:
        ConfigError: `cls` is no class, is supported already, or derives from a standard type.
    """
    given = cast("object", cls)
    standard = (*ATOMS, *(shape.cls for shape in STANDARD.values()))
    if not isclass(given) or issubclass(cls, standard):
        raise ConfigError(
            f"register_type takes a class that derives from no standard value or container, not {cls!r}"
        )
    # These need no registration, but an application that has registered one has its bytes in rows.
    is_optional = is_text_class(cls) or cls in FROZEN_DICTS
    if cls not in CONVERTERS and not is_optional and shape_of(cast("Any", cls)) is not None:
        raise ConfigError(f"{cls.__name__} is supported already; do not register it")

    def encode_checked(value: T) -> bytes:
        if type(encoded := encode(value)) is not bytes:
            raise CodecError(
                f"encode= of {cls.__name__} must return bytes, not {type(encoded).__name__}"
            )
        return encoded

    CONVERTERS[cls] = Converter(encode_checked, decode)
    shape_of.cache_clear()
    splitter_of.cache_clear()
