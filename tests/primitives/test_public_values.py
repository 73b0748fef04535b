"""Every public value type and error survives pickle, copy and deepcopy.

The types are found by walking the packages' exports, and a sample is built from each type's annotations. A
new type that this file cannot build fails here: add it to `SAMPLES`.
"""

import copy
import dataclasses
import enum
import inspect
import pickle
import pkgutil
from collections import abc
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from types import NoneType, UnionType
from typing import (
    Any,
    Literal,
    TypeAliasType,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicNumbers

import mosaik
from mosaik import Applied, ConsensusConfig, Digest, GroupKey, SnapshotPolicy, Table, tickets
from mosaik.coordination import Key, Put, Range, Transaction
from mosaik.discovery import Catalog, DiscoveryConfig
from mosaik.encoding.records import Since, StoredAs
from mosaik.groups import AppliedRange
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.storage import StorageURL
from mosaik.testing import StoredLog

#: Packages that applications do not use.
INTERNAL = {"cli", "consensus"}
#: These classes define equality, but are handles of running objects.
HANDLES = {"Group", "Dict", "DictReader", "Set", "SetReader", "Subscribed"}

SECRET = SecretKey.from_bytes(bytes(range(32)))
TICKET = tickets.Ticket(Digest("class"), b"data")
ENTRY = PeerEntry(
    network=Digest("network"),
    version=PeerVersion(1, 2),
    peer=SECRET.peer,
    groups=frozenset({Digest("group")}),
    tickets=(TICKET,),
)
SIGNING = (
    tickets.EdDsaSigningKey,
    tickets.Es256SigningKey,
    tickets.Es384SigningKey,
    tickets.Es512SigningKey,
)
SAMPLES: dict[Any, Any] = {
    type(each): each
    for each in (
        Applied(5, ["result"]),
        AppliedRange(5, 6, [1, 2]),
        ConsensusConfig(heartbeat_interval=0.25, bootstrap_expect=3).deprioritize_leadership(),
        DiscoveryConfig(),
        Table[tuple[str, int], list[int]]({("b", 1): [2], ("a", 2): [1]}),
        Put("key", b"value", ttl=3),
        Transaction((Key("key").exists,), (Range("key"),)),
        Since(2),
        StoredAs("fax"),
        datetime(2026, 3, 1, tzinfo=UTC),
        GroupKey.from_secret("secret"),
        StorageURL.parse("sqlite:///log.db?mode=fast"),
        SnapshotPolicy(entries=7, url="memory"),
        StoredLog([seal(EntryKind.NOOP, 4, 1, 0, b"", 9)], LogId(1, 3, 9)),
        tickets.Rs256(tickets.Rs256._encode(RSAPublicNumbers(65537, 2**2047 + 1).public_key())),
        ENTRY,
        ENTRY.sign(SECRET),
        *(kind.random().verifying_key() for kind in SIGNING),
    )
} | {Path: Path("data")}


def public_classes() -> list[type[Any]]:
    packages = [each.name for each in pkgutil.iter_modules(mosaik.__path__) if each.ispkg]
    names = [name for name in packages if name not in INTERNAL]
    names += ["config", "errors", "testing.linearizability"]
    modules = [mosaik, *(import_module(f"mosaik.{name}") for name in names)]
    found = [getattr(module, name) for module in modules for name in getattr(module, "__all__", ())]
    return list(dict.fromkeys(each for each in found if isinstance(each, type)))


def is_value(cls: type[Any]) -> bool:
    if inspect.isabstract(cls) or is_typeddict(cls) or cls.__name__ in HANDLES:
        return False
    return issubclass(cls, BaseException | enum.Enum) or any(
        "__eq__" in vars(base) for base in cls.__mro__[:-1]
    )


def is_signing_key(cls: type[Any]) -> bool:
    return issubclass(cls, tickets.SigningKey)


def sample(of: Any) -> Any:
    if isinstance(of, TypeAliasType):
        return sample(of.__value__)
    origin, args = get_origin(of) or of, get_args(of)
    if origin in SAMPLES:
        return SAMPLES[origin]
    if origin in (Any, object, abc.Hashable) or isinstance(of, TypeVar):
        return Digest("anything")
    if origin in (Union, UnionType):
        return sample(next(each for each in args if each is not NoneType))
    if origin is Literal:
        return args[0]
    if origin in (dict, abc.Mapping):
        return {sample(args[0]): sample(args[1])}
    if origin in (tuple, list, set, frozenset, abc.Sequence):
        container: Any = get_origin(of)
        items = [sample(each) for each in args if each is not ...]
        return items if inspect.isabstract(container) else container(items)
    if issubclass(origin, enum.Enum):
        return next(iter(origin))
    if issubclass(origin, Digest):
        return origin("an identifier")
    if issubclass(origin, int | float | str):
        return origin(3)
    return b"bytes" if origin is bytes else built(origin)


def built(cls: Any) -> Any:
    is_error = BaseException in cls.__mro__
    if is_error and not inspect.isfunction(cls.__init__):
        return cls("a message")
    hints = get_type_hints(cls.__init__ if is_error else cls)
    names = inspect.signature(cls).parameters
    assert names.keys() <= hints.keys(), f"add a {cls.__name__} to SAMPLES"
    return cls(**{name: sample(hints[name]) for name in names})


def content(value: Any) -> Any:
    """Return a value's parts with their classes, because equality alone confuses PeerId with bytes."""
    cls = value.__class__
    parts: dict[Any, Any] = getattr(value, "__dict__", {})
    if isinstance(value, enum.Enum):
        return value
    if issubclass(cls, BaseException):
        parts = {**parts, "args": value.args, "message": str(value)}
    elif issubclass(cls, msgspec.Struct):
        parts = msgspec.structs.asdict(value)
    elif cls is SignedPeerEntry:
        parts = {"entry": value.entry, "raw": value.raw}
    elif cls is dict:
        parts = value
    elif issubclass(cls, list | tuple):
        parts = {**parts, **dict(enumerate[Any](value))}
    elif not dataclasses.is_dataclass(cls):
        return cls, value, parts
    else:
        parts = {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    return cls, {name: content(part) for name, part in parts.items()}


def copies(value: Any) -> list[Any]:
    pickles = [pickle.dumps(value, protocol) for protocol in range(pickle.HIGHEST_PROTOCOL + 1)]
    return [copy.copy(value), copy.deepcopy(value), *map(pickle.loads, pickles)]


VALUES = [cls for cls in public_classes() if is_value(cls)]


def test_walk_finds_the_value_types() -> None:
    names = {cls.__name__ for cls in VALUES}
    assert {"PeerId", "Cursor", "GroupKey", "GroupReport", "Ticket", "CorruptEntry"} <= names


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "cls", [c for c in VALUES if not is_signing_key(c)], ids=lambda c: c.__name__
)
def test_public_value_survives_pickle_and_copy(cls: type[Any]) -> None:
    value = sample(cls)
    assert type(value) is cls
    for made in copies(value):
        assert content(made) == content(value)


@pytest.mark.parametrize("cls", [c for c in VALUES if is_signing_key(c)], ids=lambda c: c.__name__)
def test_signing_key_is_copied_and_refuses_pickle(cls: Any) -> None:
    key = cls.random()
    assert copy.copy(key) == copy.deepcopy(key) == key
    with pytest.raises(TypeError, match="write_file"):
        pickle.dumps(key)


def test_catalog_survives_pickle_and_copy() -> None:
    signed = ENTRY.sign(SECRET)
    for made in copies(Catalog(signed, {SECRET.peer: signed})):
        assert made.local().raw == signed.raw
        assert list(made.peers()) == [ENTRY]
