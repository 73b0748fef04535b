"""The classes that the application converts to bytes itself; see `mosaik.machines.register_type`."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple


class Converter(NamedTuple):
    """The application's functions that encode the values of one class as bytes, and decode them."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


CONVERTERS: Final[dict[Any, Converter]] = {}
