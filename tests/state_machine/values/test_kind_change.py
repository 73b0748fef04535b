"""Records that one kind of class writes and another reads."""

# The classes are created at run time.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false
# pyright: reportInvalidTypeForm=false, reportUnknownParameterType=false

from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta, timezone
from itertools import product
from types import GenericAlias
from typing import Annotated, Any, Final, Generic, NamedTuple, TypeVar

import attrs
import msgspec
import pydantic
import pytest

from mosaik import Machine, Rejected, Since, command, query
from mosaik.errors import CodecError
from mosaik.machines.machine.cells import CellCodec, header_id
from mosaik.machines.machine.declarations.describe import describe
from mosaik.machines.machine.declarations.state import Attribute, DeclaredState
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.state_machine.protocol.internals import result_codec_of
from mosaik.state_machine.values.classes import Classes, require_storable_state
from mosaik.state_machine.values.result_codec import ResultCodec
from mosaik.testing import MachineHarness

T = TypeVar("T")
Fields = dict[str, Any]


def _attrs(fields: Fields, **options: Any) -> Any:
    return attrs.make_class(
        "User", {n: attrs.field(type=of) for n, of in fields.items()}, **options
    )


def _model(fields: Fields, **config: Any) -> Any:
    body = {"__annotations__": fields, "model_config": config, "__module__": __name__}
    return type("User", (pydantic.BaseModel,), body)


def _dataclass(fields: Fields, **options: Any) -> Any:
    return make_dataclass("User", fields.items(), **options)


_named_tuple: Final[Any] = NamedTuple
KINDS: Final[dict[str, Callable[[Fields, bool], Any]]] = {
    "dataclass": lambda fields, frozen: _dataclass(fields, frozen=frozen),
    "slots": lambda fields, frozen: _dataclass(fields, frozen=frozen, slots=True),
    "attrs": lambda fields, frozen: _attrs(fields, frozen=frozen),
    "attrs slots": lambda fields, frozen: _attrs(
        fields, frozen=frozen, slots=True, unsafe_hash=frozen or None, cache_hash=frozen
    ),
    "struct": lambda fields, frozen: msgspec.defstruct("User", fields.items(), frozen=frozen),
    "model": lambda fields, frozen: _model(fields, frozen=frozen),
    "open model": lambda fields, frozen: _model(fields, frozen=frozen, extra="allow"),
    "named tuple": lambda fields, _: _named_tuple("User", fields.items()),
}
#: The fields are not in alphabetical order, which is that of slots.
FIELDS: Final[Fields] = {"name": str, "age": Any}
FROZEN: Final = {kind: make(FIELDS, True) for kind, make in KINDS.items()}
ALL: Final = FROZEN | {f"mutable {kind}": make(FIELDS, False) for kind, make in KINDS.items()}
ROOMY: Final = ("dataclass", "attrs", "model", "open model")


class Release:
    """The codec of one release's rows."""

    def __init__(self, *types: Any, omits_since: bool = False) -> None:
        self.classes = Classes(types, omits_since=omits_since)
        self.codec = CellCodec(self.classes)
        self.headers: dict[bytes, bytes] = {}

    def write(self, value: Any) -> Any:
        cell, headers, _ = self.codec.encode(value, "value", lambda: None)
        self.headers |= {header_id(each): each for each in headers}
        return cell

    def read(self, writer: "Release", value: Any) -> Any:
        return self.codec.decode(writer.write(value), writer.headers.__getitem__)


def moved(value: Any, cls: Any) -> Any:
    return Release(cls).read(Release(type(value)), value)


def pairs(classes: dict[str, Any]) -> list[tuple[Any, Any]]:
    """Return each change of class, except one that only toggles the extra fields of a model."""
    changes = product(classes, repeat=2)
    return [
        (classes[old], classes[new])
        for old, new in changes
        if not ("model" in old and "model" in new and ("open" in old) != ("open" in new))
    ]


@pytest.mark.slow
@pytest.mark.parametrize("age", [30, (3, [0])], ids=["flat", "nested"])
def test_row_of_any_kind_is_read_as_a_new_instance_of_any_other(age: Any) -> None:
    for old, new in pairs(ALL):
        writer, reader = Release(old), Release(new)
        value, expected = old(name="ann", age=age), new(name="ann", age=age)
        for _ in range(2):  # The second round takes the shortcuts.
            read = reader.read(writer, value)
            assert (type(read), read, repr(read)) == (new, expected, repr(expected))
            assert reader.codec.has_converted or reader.write(read) == writer.write(value)
            assert writer.read(reader, read) == value
        if isinstance(read := reader.read(writer, value), pydantic.BaseModel):
            assert read.model_dump_json(exclude_unset=True) == expected.model_dump_json()
            assert read.model_copy(deep=True).model_extra == expected.model_extra


def test_rows_of_an_unchanged_class_are_not_counted_as_converted() -> None:
    for cls in ALL.values():
        release = Release(cls)
        release.read(release, cls(name="ann", age=30))
        assert not release.codec.has_converted


def test_keys_and_items_of_any_kind_are_found_by_any_other() -> None:
    for old, new in pairs({kind: cls for kind, cls in FROZEN.items() if kind != "open model"}):
        ann, bob = (old(name=name, age=1) for name in ("ann", "bob"))
        read = Release(new).read(Release(old), {ann: {ann, bob}, frozenset([bob]): 2})
        ann, bob = (new(name=name, age=1) for name in ("ann", "bob"))
        assert (read[ann], read[frozenset([bob])]) == ({ann, bob}, 2)


@pytest.mark.parametrize("kind", ["mutable dataclass", "open model"])
def test_class_that_can_no_longer_be_a_key_is_refused_by_its_name(kind: str) -> None:
    with pytest.raises(CodecError, match="User"):
        require_storable_state(GenericAlias(set, ALL[kind]))


@pytest.mark.slow
def test_result_of_any_kind_is_read_by_members_and_clients_of_any_other() -> None:
    for (old, new), is_client in product(pairs(ALL), (False, True)):
        writer, reader = ResultCodec([old]), ResultCodec([new], across_versions=is_client)
        for _ in range(2):
            read = reader.decode(writer.encode(old(name="ann", age=30)))
            assert (type(read), read) == (new, new(name="ann", age=30))


def test_object_in_two_places_stays_one_in_any_kind() -> None:
    old = ALL["mutable dataclass"]
    user = old(name="ann", age=[1])
    for new in ALL.values():
        first, second, ages = Release(new).read(Release(old), [user, user, user.age])
        assert first is second
        assert (type(first), first.age is ages) == (new, True)


def test_record_that_contains_itself_is_refused_only_as_a_named_tuple() -> None:
    user = ALL["mutable dataclass"](name="ann", age=[])
    user.age.append(user)
    for new in ALL.values():
        if issubclass(new, tuple):
            with pytest.raises(CodecError, match="User was saved with a reference to itself"):
                moved(user, new)
        else:
            assert (read := moved(user, new)).age[0] is read


@dataclass
class Derived:
    __tag__ = "User"
    name: str
    age: int

    def __post_init__(self) -> None:
        self.initial = self.name[0]


@dataclass(frozen=True)
class FrozenDerived:
    __tag__ = "User"
    name: str
    age: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "initial", self.name[0])
        object.__setattr__(self, "age", abs(self.age))


class Private(pydantic.BaseModel):
    __tag__ = "User"
    name: str
    age: int
    _visits: int = 0


def _visited() -> Private:
    user = Private(name="ann", age=1)
    user._visits = 7  # pyright: ignore[reportPrivateUsage]
    return user


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (Derived("ann", 1), "initial"),
        (FrozenDerived("ann", 1), "initial"),
        (_visited(), "_visits"),
        (FROZEN["open model"](name="ann", age=1, city="Oslo"), "city"),
    ],
)
def test_other_attribute_is_kept_or_else_refused_when_read(value: Any, name: str) -> None:
    for kind, new in FROZEN.items():
        if kind in ROOMY:
            assert getattr(back := moved(moved(value, new), type(value)), name) == getattr(
                value, name
            )
            assert back == value
            if isinstance(read := moved(value, new), pydantic.BaseModel):
                assert read.model_dump(warnings="error").keys() >= FIELDS.keys()
        else:
            with pytest.raises(CodecError, match=f"User has no room for the attribute '{name}'"):
                moved(value, new)


def test_attribute_that_becomes_a_field_keeps_its_value() -> None:
    new = make_dataclass("User", [*FIELDS.items(), ("initial", str, field(default=""))], slots=True)
    assert moved(Derived("ann", 1), new) == new("ann", 1, "a")


def test_client_drops_an_attribute_for_which_its_class_has_no_room() -> None:
    new = FROZEN["struct"]
    encoded = ResultCodec([Derived]).encode(Derived("ann", 1))
    assert ResultCodec([new], across_versions=True).decode(encoded) == new("ann", 1)


def test_schema_says_which_kinds_of_class_have_room() -> None:
    for kind, cls in FROZEN.items():
        schema = describe(DeclaredState({"it": Attribute("it", cls | None, None)}), 1).schema
        assert schema.classes["User"].has_room == (kind in ROOMY)


def test_root_model_is_a_record_with_the_field_root() -> None:
    class User(pydantic.RootModel[int]):
        pass

    for make in KINDS.values():
        other = make({"root": int}, True)
        assert moved(User(1), other) == other(root=1)
        read = moved(other(root=1), User)
        assert (read, read.model_dump(), vars(read)) == (User(1), 1, {"root": 1})


def test_client_with_a_generic_dataclass_reads_a_generic_model() -> None:
    class Box(pydantic.BaseModel, Generic[T]):
        item: T

    new = make_dataclass("Box", [("item", Any)])
    encoded = ResultCodec([Box[int]]).encode(Box[int](item=1))
    assert ResultCodec([new], across_versions=True).decode(encoded) == new(1)


def test_time_that_a_model_parsed_is_read_by_code_without_models() -> None:
    fields: Fields = {"at": datetime}
    read = moved(_model(fields)(at="2026-03-01T00:30:00+01:00"), _dataclass(fields)).at
    assert (read.hour, type(read.tzinfo), read.utcoffset()) == (0, timezone, timedelta(hours=1))


def _users(cls: Any) -> Any:
    class Users(Machine, name="users"):
        users: dict[str, cls] = {}

        @command
        def add(self, name: str) -> None:
            self.users[name] = cls(name=name, age=30)

        @query
        def get(self, name: str) -> cls:
            return self.users[name]

    return Users


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_harness_sees_no_change_when_a_query_reads_another_kind(kind: str) -> None:
    cls = ALL[f"mutable {kind}"]
    old, new = _users(ALL["mutable dataclass"]), _users(cls)
    harness = MachineHarness[Any](old)
    harness.execute(old.add("ann"))
    harness.restart(new)
    assert harness.query(new.get("ann")) == cls(name="ann", age=30)


def _price(currency: Any, *, init: bool = False, slots: bool = False) -> Any:
    fields = [
        ("currency", Any, field(default=currency, init=init)),
        ("cents", int, field(default=1)),
    ]
    return make_dataclass("Price", fields, slots=slots)


def test_default_that_an_instance_leaves_to_its_class_is_written() -> None:
    old = _price("EUR")
    writer, reader = Release(old), Release(_price("USD"))
    assert [reader.read(writer, old()).currency for _ in range(2)] == ["EUR"] * 2
    assert writer.write(writer.read(writer, old())) == writer.write(old())
    results = ResultCodec((), classes=Classes([old], omits_since=False))
    client = ResultCodec([_price("USD")])
    assert [client.decode(results.encode(old())).currency for _ in range(2)] == ["EUR"] * 2


def test_default_that_an_instance_leaves_to_its_class_belongs_to_no_row() -> None:
    cls = _price(([],))
    assert len(Release(cls).codec.encode(cls(), "value", lambda: None)[2]) == 1


def test_default_that_cannot_be_saved_stays_with_its_class() -> None:
    for default in (object(), property(lambda _: "EUR")):
        cls = _price(default)
        assert vars(moved(cls(), cls)) == {"cents": 1}


@pytest.mark.parametrize(("init", "slots"), [(False, False), (True, False), (True, True)])
def test_earlier_row_without_a_field_gets_the_recorded_default(init: bool, slots: bool) -> None:
    old, new = _price("EUR"), _price("USD", init=init, slots=slots)
    writer, reader = Release(old, omits_since=True), Release(new)
    assert Release(new).read(writer, old()).currency == "USD"
    reader.classes.default_of = lambda _cls, _field: "EUR"
    assert [reader.read(writer, old()).currency for _ in range(2)] == ["EUR"] * 2
    assert reader.codec.has_converted


def _shop(version: int, currency: str) -> tuple[Any, Any]:
    later = [("currency", Annotated[str, Since(2)], field(default=currency))] * (version - 1)
    cls = make_dataclass("Price", [("cents", int), *later], slots=True)

    class Shop(Machine, name="shop", version=version):
        @query
        def price(self) -> cls:  # type: ignore[valid-type]
            return cls(1)  # type: ignore[no-any-return]

    return Shop(), cls


def test_result_of_a_machine_has_a_since_field_at_its_default() -> None:
    member, cls = _shop(2, "EUR")
    encoded = OutcomeCodec(member).encode_result(cls(1))
    (client, edited), (older, earlier) = _shop(2, "USD"), _shop(1, "")
    assert OutcomeCodec(client).decode_results([encoded], [None]) == [edited(1, "EUR")]
    assert OutcomeCodec(older).decode_results([encoded], [None]) == [earlier(1)]


def test_older_member_reads_a_record_with_a_new_field_in_a_rejection() -> None:
    (leader, cls), (older, earlier) = _shop(2, "EUR"), _shop(1, "")
    encoded = result_codec_of(leader).encode(Rejected(cls(1)))
    assert result_codec_of(older).decode(encoded).args == (earlier(1),)
