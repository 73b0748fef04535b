"""The one encoding: MessagePack by msgspec, validated into types on the way in."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import inspect

from mosaik.errors import CodecError, FrameTooLarge
from mosaik.primitives.encoding.canonical import has_an_order, in_order
from mosaik.primitives.encoding.round_trip import equal, loss
from mosaik.primitives.ids import Digest

__all__ = ["Codec"]

T = TypeVar("T")


def _to_plain(value: Any) -> Any:
    # msgspec encodes exact types only; an identifier is a subclass of bytes, on the wire plain bytes.
    if isinstance(value, Digest):
        return bytes(value)
    # As msgspec has it, a hook raises this for what it does not know.
    raise NotImplementedError(f"Encoding objects of type {type(value).__name__} is unsupported")


def _from_plain(of: type, value: Any) -> Any:
    if of is object:
        return value
    if issubclass(of, Digest) and isinstance(value, bytes):
        return of.from_bytes(value)
    # As above.
    raise NotImplementedError(f"Decoding objects of type {of.__name__} is unsupported")


def _unknown(of: inspect.Type) -> Iterator[type[Any]]:
    """The types within a type that neither msgspec nor the two hooks above know."""
    todo: list[Any] = [of]
    seen: set[int] = set()  # a type may stand in itself
    while todo:
        node = todo.pop()
        if isinstance(node, tuple):
            todo += node
        elif isinstance(node, inspect.CustomType):
            cls: type[Any] = node.cls
            if cls is not object and not issubclass(cls, Digest):
                yield cls
        elif isinstance(node, inspect.Type | inspect.Field) and id(node) not in seen:
            seen.add(id(node))
            todo += (getattr(node, name) for name in node.__struct_fields__)


class Codec(Generic[T]):
    """Encodes and decodes values of one type: what msgspec supports, and identifiers.

    Args:
        of: the type.
        limit: the longest encoding that is accepted or produced, in bytes.

    Raises:
        CodecError: when made for a type that cannot be encoded, or that such a one stands in.
    """

    __slots__ = ("_decoder", "_encoder", "_info", "_ordered", "_sorting", "limit", "of")

    def __init__(self, of: Any, *, limit: int = 16 * 1024 * 1024) -> None:
        self.of = of
        self.limit = limit
        try:
            self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(
                of, dec_hook=_from_plain
            )
            # msgspec takes any class on trust, and fails at its first value.
            self._info = inspect.type_info(of)
            unknown = next(_unknown(self._info), None)
        except (TypeError, NameError) as error:
            raise CodecError(f"{of!r} cannot be encoded: {error}") from error
        except KeyError as error:  # msgspec 0.22, for an attrs field without an annotation
            raise CodecError(f"{of!r} cannot be encoded: annotate the field {error}") from error
        except RecursionError as error:
            raise CodecError(
                f"{of!r} cannot be encoded: it contains a recursive type alias; let the recursion pass "
                "through a msgspec.Struct or a dataclass"
            ) from error
        if unknown is not None:
            raise CodecError(
                f"{unknown.__module__}.{unknown.__qualname__} cannot be encoded; make it a msgspec.Struct "
                "or a dataclass, or carry it as the text, number or bytes that it can be made from"
            )
        self._encoder = msgspec.msgpack.Encoder(enc_hook=_to_plain)
        self._sorting = msgspec.msgpack.Encoder(enc_hook=_to_plain, order="deterministic")
        #: Whether no value of the type holds a set or a dict; None until somebody asks.
        self._ordered: bool | None = None

    def encode(self, value: T) -> bytes:
        """The value's bytes.

        Raises:
            CodecError: msgspec cannot encode it. `FrameTooLarge`: it exceeds the limit.
        """
        try:
            encoded = self._encoder.encode(value)
        except Exception as error:  # an unset field is an `AttributeError`, to name one
            raise CodecError(f"{type(value).__name__} cannot be encoded: {error}") from error
        if len(encoded) > self.limit:
            raise FrameTooLarge(
                f"{type(value).__name__} takes {len(encoded)} bytes; the limit is {self.limit}"
            )
        return encoded

    def in_order(self, value: T) -> bytes:
        """The bytes of a value that can be encoded, the same for equal ones in every process.

        The order of a set depends on the process's hash seed, and that of a dict on how it was filled; both
        are sorted here by the bytes of what is in them.
        """
        if self._ordered is None:
            self._ordered = has_an_order(self.of)
        if self._ordered:
            # The quick way. It sorts what it can of a set that somebody gave where a list belongs.
            with suppress(TypeError):
                return self._sorting.encode(value)
        return in_order(value, self._encoder.encode)

    def encode_all(self, values: Iterable[T]) -> list[bytes]:
        """The bytes of many values; much faster than one by one.

        Raises:
            CodecError: one of them cannot be encoded; `encode` says which and why.
                `FrameTooLarge`: one exceeds the limit.
        """
        encode = self._encoder.encode
        try:
            encoded = [encode(value) for value in values]
        except Exception as error:  # as of `encode`
            raise CodecError(f"one value is not a {self.of!r}: {error}") from error
        if encoded and (longest := max(map(len, encoded))) > self.limit:
            raise FrameTooLarge(f"a value takes {longest} bytes; the limit is {self.limit}")
        return encoded

    def prove(self, values: Iterable[T], encoded: Iterable[bytes]) -> None:
        """Checks that the bytes of many values can be decoded, and that the values lose nothing by it.

        msgspec's encoder does not look at the declared type; see `mosaik.primitives.encoding.round_trip`.

        Raises:
            CodecError: that is not so of one of them.
        """
        decode = self._decoder.decode
        try:
            for value, each in zip(values, encoded, strict=True):
                arrived = decode(each)
                if type(arrived) is type(value) and equal(value, arrived):
                    continue
                problem = loss(value, arrived, self._info)
                # The caller may have changed the value since it was encoded.
                if problem and self._encoder.encode(value) == each:
                    raise TypeError(problem)
        except Exception as error:  # as of `decode`
            raise CodecError(f"one value is not a {self.of!r}: {error}") from error

    def decode(self, encoded: bytes) -> T:
        """The value that was encoded.

        Raises:
            CodecError: the bytes are not such a value, or its type refuses them. `FrameTooLarge`: they exceed
                the limit.
        """
        if len(encoded) > self.limit:
            raise FrameTooLarge(f"{len(encoded)} bytes where at most {self.limit} are allowed")
        try:
            return self._decoder.decode(encoded)
        except Exception as error:  # a type's own `__post_init__` may raise anything
            raise CodecError(f"not a valid {self.of!r}: {error}") from error
