"""For each edit of a command: the verdict, and what becomes of the calls of both releases."""

from typing import Any, NamedTuple

import pytest

from mosaik.errors import CodecError
from mosaik.machines.schema.calls.adapter import Adapter, Calls
from mosaik.machines.schema.calls.defaults import call_defaults, omissible_defaults
from mosaik.machines.schema.calls.editor import Lacking
from mosaik.machines.schema.calls.tree import Trees
from mosaik.machines.schema.compare import compare
from mosaik.machines.schema.history import History
from mosaik.machines.schema.verdicts import judge
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.state_machine.protocol.schema_change import SchemaChange, Verdict
from tests.machines.schema.calls.support import release

SOURCE = """
class Kind(enum.Enum):
    PLAIN = "a | b, since 2"
class Right(enum.Flag):
    READ = 1
class Point(NamedTuple):
    x: int
class Tags(TypedDict):
    color: str
@dataclass(frozen=True)
class Node:
    size: float
    rest: "tuple[Node, ...]" = ()
class Request(BaseModel):
    name: str = ""
@dataclass
class Cash:
    cents: int
@dataclass
class Card:
    number: str
@dataclass
class Gift:
    code: str
class Shop(Machine, name="shop", version=2):
    @command(name="shop.put")
    def put(
        self, request: Request, nodes: dict[str, Node], pay: Cash | Card, kind: Kind, right: Right,
        point: Point, tags: Tags, speed: Literal["slow"], count: int, either: Kind | uuid.UUID,
        marked: Annotated[int, Since(2)] = 3,
    ) -> None: ...
    @command
    def clear(self) -> None: ...
def put(**changes):
    return Shop.put(**dict(
        request=Request(), nodes={"a": Node(1, (Node(2, (Node(3),)),))}, pay=Card("1"), kind=Kind.PLAIN,
        right=Right.READ, point=Point(1), tags={"color": "red"}, speed="slow", count=1, either=Kind.PLAIN,
    ) | changes)
"""
OLD = release(SOURCE)
ARGUMENT = "Since(2)] = 3,"


class Addition(NamedTuple):
    """``use`` has the arguments of a call that needs it, and ``name`` is in every message."""

    before: str
    after: str
    use: str
    name: str


NEW_PARTS = [
    Addition(ARGUMENT, ARGUMENT + " urgent: bool = False", "urgent=True", "Shop.shop.put(urgent)"),
    Addition(ARGUMENT, ARGUMENT + " rate: float = 0", "rate=0.5", "(rate)"),
    Addition(ARGUMENT, ARGUMENT + " flag: bool | int = 0", "flag=False", "(flag)"),
    Addition(ARGUMENT, ARGUMENT + " ids: set[str] = {*'zyxwvu'}", "ids={*'zyxwva'}", "(ids)"),
    Addition(ARGUMENT, ARGUMENT + " by: dict[str, int] = {'b': 1, 'a': 2}", "by={}", "(by)"),
    Addition(ARGUMENT, ARGUMENT + " other: Cash | Card = Cash(0)", "other=Cash(1)", "(other)"),
    Addition(ARGUMENT, ARGUMENT + " first: Node | None = None", "first=Node(1)", "(first)"),
    Addition(
        "    name: str", "    note: str = ''\n    name: str", "request=Request(note='x')", "note"
    ),
    Addition(
        "    number: str", "    number: str\n    pin: int = 0", "pay=Card('1', 7)", "Card.pin"
    ),
    Addition("= ()", "= ()\n    deep: int = 0", "nodes={'': Node(1, (Node(2, (), 5),))}", "deep"),
    Addition("    x: int", "    x: int\n    y: int = 0", "point=Point(1, 2)", "(point.y)"),
    Addition(
        "color: str", "color: str\n    n: NotRequired[int]", "tags=dict(color='', n=0)", "tags.n"
    ),
]
NEW_MEMBERS = [
    Addition("Cash | Card", "Cash | Card | Gift", "pay=Gift('x')", "class Gift"),
    Addition('2"\n', '2"\n    GIFT = "gift"\n', "kind=Kind.GIFT", "gift"),
    Addition('2"\n', '2"\n    GIFT = "gift"\n', "either=Kind.GIFT", "gift"),
    Addition("READ = 1", "READ = 1\n    WRITE = 2", "right=Right(3)", "flag"),
    Addition('["slow"]', '["slow", "fast"]', "speed='fast'", '"fast"'),
    Addition("count: int", "count: int | None", "count=None", "None in the type"),
    Addition("count: int", "count: int | str", "count='all'", "str"),
    Addition("count: int", "count: int | list[int]", "count=[]", "array"),
    Addition('Literal["slow"]', "str", "speed='any'", "str"),
]
ADDITIONS = NEW_PARTS + NEW_MEMBERS


def commands_of(module: Any) -> Calls:
    commands: Calls = module.Shop()._mosaik_calls().commands
    return commands


def trees_of(module: Any) -> Trees:
    return commands_of(module).describe(2, frozenset())


def changes(old: Any, new: Any) -> list[SchemaChange]:
    found = compare("Shop", trees_of(old).schema, trees_of(new).schema, History(), 2)
    return [judge(it, 2, lambda _, path: commands_of(new).default_flaw(2, path)) for it in found]


def adapter(sender: Any, receiver: Any) -> Adapter:
    return Adapter(commands_of(sender), 2, trees_of(receiver))


def encoded(module: Any, arguments: str = "") -> tuple[bytes, bytes]:
    """Return a call and its idempotency key."""
    codec = CommandCodec(module.Shop())
    names: dict[str, Any] = module.__dict__
    call = codec.encode_checked(eval(f"put({arguments})", names))
    return call, codec.encode_key("key", call)


@pytest.mark.slow_variants
@pytest.mark.parametrize("edit", ADDITIONS, ids=lambda edit: edit.use)
def test_addition_is_left_out_while_unused_and_named_otherwise(edit: Addition) -> None:
    new = release(SOURCE, (edit.before, edit.after))
    found = changes(OLD, new)
    is_part = edit not in NEW_MEMBERS
    assert {(each.verdict, each.ends_rollback) for each in found} == {(Verdict.ADDITION, is_part)}
    assert all(edit.name in each.text for each in found)
    undone = changes(new, OLD)
    assert {each.verdict for each in undone} == {
        Verdict.NEEDS_MARK if is_part else Verdict.NARROWING
    }
    assert all(each.subject and each.text.startswith(each.subject) for each in undone)

    to_old, (call, key) = adapter(new, OLD), encoded(new)
    assert (to_old.adapt(call), to_old.adapt_key(key, call)) == encoded(OLD)
    with pytest.raises(Lacking) as raised:
        to_old.adapt(encoded(new, edit.use)[0])
    assert edit.name in str(raised.value)


@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        ("count: int", "count: int, who: str", "(who) is new, and has no default"),
        (
            "cents: int",
            "cents: int\n    id: uuid.UUID = field(default_factory=uuid.uuid4)",
            "varies",
        ),
        ("count: int,", "", "(count) was removed or renamed. If it was renamed, write"),
        ("count: int", "count: float", "Accept both the old and the new in one release"),
        ('["slow"]', '["fast"]', "Accept both the old and the new in one release"),
        ("Cash | Card", "Cash", '`__tag__ = "Cash"`'),
        ("count: int", "count: str", "was changed from int to str"),
        ("Kind | uuid.UUID", "Kind | uuid.UUID | str", "was changed from"),
        ("Cash | Card", "Cash", "was changed from class Card | class Cash to record"),
        ("    x: int", "    w: int = 0\n    x: int = 0", "(point.x) was moved"),
        ("] = 3", "] = 4", "callers leave it out. Remove Since(2), after which"),
        (
            "count: int, either: Kind | uuid.UUID",
            "count: int, either: Annotated[Kind | uuid.UUID, Since(2)] = Kind.PLAIN",
            "Remove Since(2)",
        ),
    ],
)
def test_incompatible_edit_needs_a_mark(before: str, after: str, text: str) -> None:
    found = changes(OLD, release(SOURCE, (before, after)))
    (refused,) = [each for each in found if each.verdict is Verdict.NEEDS_MARK]
    assert text in str(refused)


def limited(of: str, limits: str) -> Any:
    return release(SOURCE, ("count: int", f"count: Annotated[{of}, msgspec.Meta({limits})]"))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "tight", "loose", "inside", "outside"),
    [
        ("int", "ge=0", "", "0", "-1"),
        ("int", "gt=0", "ge=0", "1", "0"),
        ("float", "le=1, ge=0", "lt=2", "1", "1.5"),
        ("int", "multiple_of=10", "multiple_of=5", "20", "25"),
        ("str", "max_length=2", "max_length=3", "'ab'", "'abc'"),
        ("str", "pattern='^a'", "", "'ab'", "'ba'"),
        ("list[int]", "min_length=2", "min_length=1", "[1, 2]", "[1]"),
        ("dict[int, int]", "max_length=1", "", "{1: 2}", "{1: 2, 3: 4}"),
    ],
)
def test_tighter_constraint_is_a_narrowing_and_a_looser_one_an_addition(
    of: str, tight: str, loose: str, inside: str, outside: str
) -> None:
    narrow, wide = limited(of, tight), limited(of, loose)
    assert [each.verdict for each in changes(wide, narrow)] == [Verdict.NARROWING]
    assert [each.verdict for each in changes(narrow, wide)] == [Verdict.ADDITION]
    call = encoded(wide, f"count={inside}")[0]
    assert adapter(wide, narrow).adapt(call) == call
    with pytest.raises(Lacking, match="a value outside"):
        adapter(wide, narrow).adapt(encoded(wide, f"count={outside}")[0])


def test_constraint_that_moves_needs_a_release_that_accepts_both() -> None:
    (refused,) = changes(limited("str", "max_length=5"), limited("str", "min_length=1"))
    assert refused.verdict is Verdict.NEEDS_MARK
    assert refused.advice.startswith("Accept both")


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("members", "verdicts"),
    [("HIGH LOW", [Verdict.NEEDS_MARK]), ("FAST SLOW", [Verdict.NEEDS_MARK]), ("SLOW FAST", [])],
)
def test_argument_gets_another_enum_only_if_each_value_keeps_its_member(
    members: str, verdicts: list[Verdict]
) -> None:
    def with_enum(name: str, names: str) -> Any:
        source = f"{name} = enum.Enum({name!r}, {names!r})" + SOURCE
        return release(source, ("count: int", f"count: list[{name}]"))

    found = changes(with_enum("Speed", "SLOW FAST"), with_enum("Priority", members))
    assert [each.verdict for each in found] == verdicts
    assert all("a call that holds Speed.SLOW would run with Priority." in it.text for it in found)


def test_position_and_default_of_a_retired_field_are_fixed() -> None:
    def point(line: str) -> Any:
        return release(
            "from mosaik import Retired" + SOURCE, ("    x: int", f"    x: int\n    {line}")
        )

    marked = point("y: Annotated[int, Retired()] = 0")
    assert [each.verdict for each in changes(point("y: int = 0"), marked)] == [Verdict.NARROWING]
    assert [each.verdict for each in changes(marked, OLD)] == [Verdict.FREE]
    for line in "z: int = 0", "y: Annotated[int, Retired()] = 1":
        refusal = changes(marked, point(line))[0]
        assert refusal.verdict is Verdict.NEEDS_MARK
        assert refusal.subject == "field Shop.shop.put(point.y)"


def test_renamed_command_is_an_addition_and_a_warning() -> None:
    new = release(SOURCE, ("def clear", "def empty"))
    removed, added = changes(OLD, new)
    assert added[:4] == (Verdict.ADDITION, "command Shop.empty", "", False)
    assert removed[:2] == (Verdict.FREE, "command Shop.clear was removed or renamed")
    assert trees_of(new).commands.calls.keys() == {"shop.put", "empty"}


def test_model_loses_its_unset_fields_for_another_kind_of_class() -> None:
    new = release(SOURCE, ("class Request(BaseModel)", "@dataclass\nclass Request"))
    assert [each.verdict for each in changes(OLD, new) + changes(new, OLD)] == [Verdict.FREE] * 2
    assert adapter(OLD, new).adapt(encoded(OLD)[0]) == encoded(new)[0]


def test_argument_without_its_since_keeps_the_meaning_and_the_key_of_earlier_calls() -> None:
    new = release(SOURCE, ("Annotated[int, Since(2)] = 3", "int = 4"))
    assert [each.verdict for each in changes(OLD, new)] == [Verdict.FREE]
    old, code = trees_of(OLD).commands, commands_of(new)
    recorded = omissible_defaults(code.union, 2, old, trees_of(new), {})
    assert recorded == {"shop.put.marked": b"\x03"}
    call, key = encoded(new, "marked=3")
    assert adapter(new, OLD).adapt_key(key, call) == encoded(OLD)[1]
    assert adapter(OLD, new).adapt(encoded(OLD)[0]) == call


def test_recorded_default_follows_a_recursive_class_to_its_new_path() -> None:
    new = release(SOURCE, (ARGUMENT, ARGUMENT + " first: Node | None = None"))
    earlier = {"shop.put.nodes[value].size": b"\x07"}
    recorded = omissible_defaults(
        commands_of(new).union, 2, trees_of(OLD).commands, trees_of(new), earlier
    )
    assert recorded == {"shop.put.first": b"\xc0", "shop.put.first.size": b"\x07"}


def test_only_the_factories_that_are_asked_for_are_called() -> None:
    new = release(SOURCE, ("cents: int", "cents: int = field(default_factory=lambda: 1 // 0)"))
    assert call_defaults(new.Shop.put, 2, {"shop.put.marked"}) == {"shop.put.marked": b"\x03"}


def test_damaged_call_raises_only_the_declared_errors() -> None:
    new = release(SOURCE, *(each[:2] for each in ADDITIONS[7:14]))
    to_old, (call, _) = adapter(new, OLD), encoded(new)
    raised: set[type] = set()
    for at in range(len(call)):
        for byte in (b"", b"\x01", b"\x80", b"\x90", b"\x91\x90", b"\xc0", b"\xa1\xff"):
            try:
                to_old.adapt(call[:at] + byte + call[at + 1 :])
            except (CodecError, Lacking) as error:
                raised.add(type(error))
    assert raised == {CodecError, Lacking}
