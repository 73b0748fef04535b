"""Each refusal of an edit names a remedy, and the releases that follow that remedy are accepted.

A case runs with the roles that its rule is about. One about stored values runs again with a class that is
also passed, returned and indexed.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import pytest

from mosaik.errors import ConfigError
from mosaik.machines.schema import verdicts
from mosaik.machines.schema.compare import Kind
from mosaik.state_machine.protocol.schema_change import Verdict
from mosaik.testing import MachineHarness
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import release

SOURCE: Final = """
import enum, msgspec, pydantic
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4
from mosaik import IndexOf, Machine, Retired, Since, StoredAs, Table, backfill, command, query

{classes}

class Shop(Machine, name="shop", version={version}):
    {body}

    @command
    def run(self, statement: str) -> None:
        exec(statement)

    @query
    def read(self, expression: str) -> str:
        return repr(eval(expression))
"""
INDEX: Final = "by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]"
COPY: Final = "first give them unchanged copies"


class Code(NamedTuple):
    """One release. `classes` define `Order`, and `body` has more lines of the machine."""

    classes: str
    body: str = ""
    migrate: str = ""
    version: int = 1
    orders: str = "orders: dict[str, Order] = {}"
    put: str = "order: Passed"

    def load(self, roles: str, passed: str = "Passed = Order") -> Any:
        lines = {
            "stored": self.orders,
            "indexed": "" if "IndexOf" in self.body else INDEX,
            "sent": f"@command\ndef put(self, {self.put}) -> None: ...",
            "returned": "@command\ndef get(self) -> Order: ...",
        }
        migrate = f"def migrate(self, version):\n    {self.migrate or 'pass'}"
        body = "\n".join([*(lines[role] for role in roles.split()), self.body, migrate])
        classes, body = f"{self.classes}\n{passed}", body.replace("\n", "\n    ")
        return release(source=SOURCE.format(classes=classes, version=self.version, body=body))


class Case(NamedTuple):
    """After the releases `before`, `edit` is refused with a `quote`, and the `remedy` is accepted.

    Attributes:
        row: What `orders["a"]` holds from the first release on.
        check: An expression that holds in the end, in which that row is `it`.
    """

    rule: Any
    quote: str
    before: list[Code]
    edit: Code
    remedy: list[Code]
    row: str = "Order(cents=5)"
    check: str = "it.cents == 5"


def order(
    *fields: str, head: str = "@dataclass\nclass Order", above: str = "", **rest: Any
) -> Code:
    return Code(f"{above}\n{head}:\n    " + "\n    ".join(("cents: int", *fields)), **rest)


def typed(*fields: str, **rest: Any) -> Code:
    return order(*fields, head="class Order(TypedDict)", **rest)


def model(*fields: str, options: str = "", **rest: Any) -> Code:
    return order(*fields, head=f"class Order(pydantic.BaseModel, {options})", **rest)


def struct(*fields: str, options: str, **rest: Any) -> Code:
    return order(*fields, head=f"class Order(msgspec.Struct, {options})", **rest)


def enum(*members: str, name: str = "Plan", base: str = "enum.Enum") -> str:
    return f"class {name}({base}):\n    " + "\n    ".join(members) + "\n"


def planned(*members: str) -> Code:
    return order("plan: Plan = Plan(1)", above=enum(*members))


def flagged(value: int, **rest: Any) -> Code:
    """Return a release whose flag has the member ALL with exactly this value, on any version of Python."""
    new = "def __new__(cls, text): it = int.__new__(cls, text); it._value_ = int(it); return it"
    members = enum(new, "A = '1'", "B = '2'", f"ALL = '{value}'", base="enum.IntFlag")
    return order("plan: Plan", above=members, **rest)


def record(name: str, *lines: str, options: str = "") -> str:
    return f"@dataclass({options})\nclass {name}:\n    " + "\n    ".join(("a: int", *lines)) + "\n"


def each(statement: str) -> dict[str, Any]:
    """Return the arguments of a release whose migration does something to each row `it`."""
    return {"version": 2, "migrate": f"for key, it in [*self.orders.items()]: {statement}"}


def taking(arguments: str, above: str = "", **rest: Any) -> Code:
    return order(above=above, put=arguments, **rest)


def in_keys(rule: Any, quote: str, old: str, new: str, edit: str, key: str, of: str) -> Case:
    """Return the case of a class `Key`, whose entries move to an attribute with the class `Key2`."""
    empty = "set()" if of.startswith("set") else "{}"
    kept = f"keys: {of} = {{{key}{'' if empty == 'set()' else ': 1'}}}"
    fresh = f"keys2: {of.replace('Key', 'Key2')} = {empty}"
    moved = f"{kept.split(' = ')[1].replace('Key', 'Key2')}"
    retired = f"keys: Annotated[{of}, Retired()] = {empty}\n{fresh}"
    migrate = f"self.keys2 = {moved} if self.keys else {empty}"
    remedy = [
        order(above=old + new, body=retired, migrate=migrate, version=2),
        order(above=new, body=fresh, version=2),
    ]
    before, edited = [order(above=old, body=kept)], order(above=edit, body=kept)
    return Case(rule, quote, before, edited, remedy, check="len(self.keys2) == 1")


STORED: Final = verdicts._RULES
RETURNED: Final = verdicts._RULES_OF_RETURNED
SENT: Final = verdicts._RULES_OF_SENT
FAX: Final = order("fax: int = 0")
FAX_ROW: Final = "Order(5, 7)"
A, B = record("A"), record("B")
FROZEN: Final = "frozen=True"
TIERS: Final = enum("FREE = 1") + enum("BASIC = 1", name="Tier")
BY_PLAN: Final = "by: Annotated[Table[tuple[Plan, str], str], IndexOf('orders', 'plan')]"
BACKFILL: Final = "@backfill(over='orders')\ndef each(self, key: str, row: Order) -> None: ..."
VALUES: Final = "use_enum_values=True"
OTHER_MODEL: Final = "class Order2(pydantic.BaseModel):\n    cents: int\n    plan: Plan\n"
EITHER: Final = "orders: dict[str, Order | Order2] = {}"
SIZES: Final = enum("S = 1", name="Size")

#: The rules whose remedies are the same for stored and for returned values, apart from `migrate`.
NAMED_CASES: Final[list[tuple[Kind, Case]]] = [
    (
        Kind.UNMARKED,
        Case(
            None,
            'StoredAs("fax")',
            [FAX],
            order("phone: int = 0"),
            [order("phone: Annotated[int, StoredAs('fax')] = 0")],
            FAX_ROW,
            "it.phone == 7",
        ),
    ),
    (
        Kind.UNMARKED,
        Case(
            None,
            "`fax: Annotated[int, Retired()] = DEFAULT`",
            [FAX],
            order(),
            [order("fax: Annotated[int, Retired()] = 0"), order()],
        ),
    ),
    (
        Kind.RETYPED,
        Case(
            None,
            "Declare `int | float`",
            [typed("fax: int")],
            typed("fax: float"),
            [typed("fax: int | float", **each("it['fax'] /= 2")), typed("fax: float", version=2)],
            "Order(cents=5, fax=7)",
            "it['fax'] == 3.5",
        ),
    ),
    (
        Kind.CLASS_REPLACED,
        Case(
            None,
            "__tag__ = 'A'",
            [order("part: A | B", above=A + B)],
            order("part: C | B", above=record("C") + B),
            [order("part: C | B", above=record("C", "__tag__ = 'A'") + B)],
            "Order(5, A(1))",
            "it.part == C(1)",
        ),
    ),
    (
        Kind.CLASS_REPLACED,
        Case(
            None,
            "keep it in the union, and remove it in a later release",
            [order("part: A | B", above=A + B)],
            order("part: C | B", above=record("C") + B),
            [order(f"part: {it}", above=A + B + record("C")) for it in ("A | B | C", "B | C")],
            "Order(5, B(1))",
        ),
    ),
    (
        Kind.VALUE_CHANGED,
        Case(
            None,
            "Restore it, and give new members new values",
            [planned("FREE = 1")],
            planned("TRIAL = 1", "FREE = 2"),
            [planned("FREE = 1", "TRIAL = 2")],
            check="it.plan is Plan.FREE",
        ),
    ),
    (
        Kind.PRIVATE_REPLACED,
        Case(
            None,
            "Declare both",
            [model("_old: int = 1")],
            model("_new: int = 0"),
            [
                model("_old: int = 1", "_new: int = 0", **each("it._new = it._old")),
                model("_new: int = 0", version=2),
            ],
            check="it._new == 1",
        ),
    ),
    (
        Kind.KEY_REPLACED,
        Case(
            None,
            "Declare both keys as NotRequired[...]",
            [typed("fax: int")],
            typed("phone: int"),
            [
                typed(
                    "fax: NotRequired[int]",
                    "phone: NotRequired[int]",
                    **each("it['phone'] = it.pop('fax')"),
                ),
                typed("phone: int", version=2),
            ],
            "Order(cents=5, fax=7)",
            "it == {'cents': 5, 'phone': 7}",
        ),
    ),
    (
        Kind.REQUIRED_KEY_ADDED,
        Case(
            None,
            "`fax: NotRequired[TYPE]`",
            [typed()],
            typed("fax: int"),
            [typed("fax: NotRequired[int]", **each("it['fax'] = 7")), typed("fax: int", version=2)],
            check="it['fax'] == 7",
        ),
    ),
    (
        Kind.ENUM_VALUES,
        Case(
            None,
            "add a class with another name",
            [model("plan: Plan", above=enum("FREE = 1"), options=VALUES)],
            model("plan: Plan", above=enum("FREE = 1")),
            [
                model(
                    "plan: Plan",
                    above=enum("FREE = 1") + OTHER_MODEL,
                    options=VALUES,
                    orders=EITHER,
                    **each("self.orders[key] = Order2(**dict(it))"),
                )
            ],
            "Order(cents=5, plan=Plan.FREE)",
            "it.plan is Plan.FREE",
        ),
    ),
    (
        Kind.KIND_CHANGED,
        Case(
            None,
            "add a class with another name",
            [order("size: Size", above=SIZES)],
            order("size: Size", above=record("Size")),
            [
                order("size: Size | A", above=SIZES + A, **each("it.size = A(it.size.value)")),
                order("size: A", above=A, version=2),
            ],
            "Order(5, Size.S)",
            "it.size == A(1)",
        ),
    ),
    (
        Kind.NO_UNION,
        Case(
            None,
            "Add one with another name",
            [FAX],
            order("fax: str = ''"),
            [
                order(
                    "fax: Annotated[int, Retired()] = 0",
                    "phone: str = ''",
                    **each("it.phone = str(it.fax)"),
                ),
                order("phone: str = ''", version=2),
            ],
            FAX_ROW,
            "it.phone == '7'",
        ),
    ),
]
NO_DEFAULT: Final = Case(
    verdicts._NO_DEFAULT,
    "`id: TYPE | None = None`",
    [order()],
    order("id: UUID = field(default_factory=uuid4)"),
    [
        order("id: UUID | None = None", **each("it.id = UUID(int=1)")),
        order("id: UUID = field(default_factory=uuid4)", version=2),
    ],
    check="it.id.int == 1",
)
STORED_CASES: Final = [
    *(case._replace(rule=STORED[kind]) for kind, case in NAMED_CASES),
    NO_DEFAULT,
    Case(
        STORED[Kind.FLAG_PINNED],
        "remove those indexes",
        [flagged(-1, body=BY_PLAN)],
        flagged(3, body=BY_PLAN),
        [flagged(-1), flagged(3), flagged(3, body=BY_PLAN)],
        "Order(5, Plan.ALL)",
        "it.plan is Plan.ALL and self.by[Plan.ALL, 'a'] == 'a'",
    ),
    Case(
        STORED[Kind.NO_UNION],
        "move any index or backfill",
        [order("plan: Plan", "tier: Tier = Tier(1)", above=TIERS, body=BY_PLAN)],
        order(
            "plan: Tier",
            "tier: Tier = Tier(1)",
            "other: Plan = Plan(1)",
            above=TIERS,
            body=BY_PLAN.replace("Plan", "Tier"),
        ),
        [
            order(
                "plan: Annotated[Plan, Retired()] = Plan(1)",
                "tier: Tier = Tier(1)",
                "level: Tier | None = None",
                above=TIERS,
                body=BY_PLAN.replace("Plan", "Tier").replace("'plan'", "'level', skip_none=True"),
                **each("it.level = Tier(it.plan.value)"),
            )
        ],
        "Order(5, Plan.FREE)",
        "[*self.by] == [(Tier.BASIC, 'a')]",
    ),
    Case(
        STORED[Kind.NO_UNION],
        "move any index or backfill",
        [order(orders="orders: Table[str, Order]", body=f"{INDEX}\n{BACKFILL}")],
        order(body=f"{INDEX}\n{BACKFILL}"),
        [
            order(
                orders="orders: Annotated[Table[str, Order], Retired()]\nrows: dict[str, Order] = {}",
                body=f"{INDEX}\n{BACKFILL}".replace("orders", "rows"),
                migrate="self.rows = dict(self.orders)",
                version=2,
            )
        ],
        check="self.rows[self.by[5, 'a']].cents == 5",
    ),
    Case(
        STORED[Kind.RETYPED],
        "Declare `str | int`",
        [order(body=f"{INDEX}\n{BACKFILL}")],
        order(orders="orders: Table[int, Order]", body=INDEX.replace("str", "int")),
        [
            order(
                orders="orders: Table[str | int, Order]",
                body=f"{INDEX.replace('str', 'str | int')}\n{BACKFILL}",
                **each("self.orders[ord(key)] = self.orders.pop(key)"),
            ),
            order(orders="orders: Table[int, Order]", body=INDEX.replace("str", "int"), version=2),
        ],
        check="self.by == {(5, 97): 97}",
    ),
    Case(
        STORED[Kind.RETIRED_TOO_EARLY],
        "Mark it with Retired()",
        [FAX._replace(version=2)],
        order("fax: Annotated[int, Retired(2)] = 0", version=2),
        [
            order(
                "fax: Annotated[int, Retired()] = 0",
                migrate="self.orders['a'].cents += self.orders['a'].fax",
                version=3,
            )
        ],
        FAX_ROW,
        "it.cents == 12",
    ),
    Case(
        STORED[Kind.MEMBER_REPLACED],
        '`__stored_as__ = {"BASIC": "FREE"}`',
        [planned("FREE = 1")],
        planned("BASIC = 1"),
        [planned("__stored_as__ = {'BASIC': 'FREE'}", "BASIC = 1")],
        check="it.plan is Plan.BASIC",
    ),
    Case(
        STORED[Kind.MEMBER_REPLACED],
        "keep it in this release, and give TEAM a value of its own",
        [planned("FREE = 1", "PRO = 2")],
        planned("FREE = 1", "TEAM = 2"),
        [planned("FREE = 1", "PRO = 2", "TEAM = 3"), planned("FREE = 1", "TEAM = 3")],
    ),
    *(
        Case(
            STORED[Kind.VALUE_RESERVED],
            quote,
            [planned("FREE = 1", "PRO = 2"), planned("FREE = 1")],
            planned("FREE = 1", "TEAM = 2"),
            [planned("FREE = 1", *members)],
        )
        for quote, *members in (
            ("Give it another value", "TEAM = 3"),
            ('`__stored_as__ = {"TEAM": "PRO"}`', "TEAM = 2", "__stored_as__ = {'TEAM': 'PRO'}"),
        )
    ),
    Case(
        STORED[Kind.TAG_RESERVED],
        '`__tag__ = "A2"`',
        [order("part: A | None = None", above=A), order("part: B | None = None", above=B)],
        order("part: B | None = None", "more: A | None = None", above=A + B),
        [
            order(
                "part: B | None = None",
                "more: A | None = None",
                above=record("A", "__tag__ = 'A2'") + B,
            )
        ],
        "Order(5, A(1))",
        "it.part == B(1)",
    ),
    Case(
        STORED[Kind.INDEX_MISUSED],
        "another name",
        [order(body="by: Table[tuple[int, str], str]  # no IndexOf")],
        order(body=INDEX),
        [
            order(
                body=f"by: Annotated[Table[tuple[int, str], str], Retired()]\n{INDEX.replace('by', 'by2')}"
            )
        ],
        check="len(self.by2) == 1",
    ),
    Case(
        STORED[Kind.ATTRIBUTE_REMOVED],
        "Retired()] = DEFAULT`",
        [order(body="notes: list[int] = []")],
        order(),
        [order(body="notes: Annotated[list[int], Retired()] = []"), order()],
        "self.notes.append(1) or Order(5)",
    ),
    in_keys(
        STORED[Kind.RETIRED_IN_SET],
        "add a set with another class of items",
        record("Key", "b: int = 0", options=FROZEN),
        record("Key2", options=FROZEN),
        record("Key", "b: Annotated[int, Retired()] = 0", options=FROZEN),
        "Key(1)",
        "set[Key]",
    ),
    in_keys(
        STORED[Kind.KEY_EQUALITY],
        "add a class and an attribute with other names",
        record("Key", "b: int = 0", options=FROZEN),
        record("Key2", "b: int = field(default=0, compare=False)", options=FROZEN),
        record("Key", "b: int = field(default=0, compare=False)", options=FROZEN),
        "Key(1)",
        "dict[Key, int]",
    ),
    in_keys(
        STORED[Kind.KEY_ORDER],
        "add a class and an attribute with other names",
        enum("A = 1", name="Key"),
        enum("A = 1", name="Key2", base="enum.IntEnum"),
        enum("A = 1", name="Key", base="enum.IntEnum"),
        "Key.A",
        "Table[Key, int]",
    ),
]
RETURNED_CASES: Final = [
    Case(
        STORED[Kind.FIELD_RESERVED],
        'StoredAs("fax_2")',
        [FAX, order("fax: Annotated[int, Retired()] = 0"), order()],
        order("fax: str = ''"),
        [order("fax: Annotated[str, StoredAs('fax_2')] = ''")],
    ),
    *(case._replace(rule=RETURNED[kind]) for kind, case in NAMED_CASES),
    NO_DEFAULT._replace(rule=verdicts._NO_DEFAULT_OF_RETURNED, remedy=NO_DEFAULT.remedy[:1]),
    Case(
        RETURNED[Kind.REQUIRED_KEY_REMOVED],
        "`fax: NotRequired[TYPE]`",
        [typed("fax: int")],
        typed(),
        [typed("fax: NotRequired[int]"), typed()],
    ),
]

RETIRED: Final = "n: Annotated[int, Retired()] = 0"
ARRAY: Final = "array_like=True"
OMITS: Final = "omit_defaults=True"
TWO: Final = "a: int = 0", "b: int = 0"
NUMBER: Final = [taking("n: int = 0")]
SINCE: Final = taking("n: Annotated[int, Since(2)] = 0", version=2)
FAST: Final = enum("SLOW = 1") + enum("HIGH = 1", name="Tier")


def sent(kind: Kind, quote: str, before: list[Code], edit: Code, *remedy: Code) -> Case:
    return Case(SENT[kind], quote, before, edit, [*remedy])


def new_command(old: Code, arguments: str, above: str = "") -> Code:
    """Return a release that keeps `put`, and adds a command with other arguments."""
    body = f"@command(name='put_v2')\ndef put_again(self, {arguments}) -> None: ..."
    return old._replace(classes=f"{above}{old.classes}", body=body)


SENT_CASES: Final = [
    sent(
        Kind.UNMARKED,
        'StoredAs("n")',
        NUMBER,
        taking("m: int = 0"),
        taking("m: Annotated[int, StoredAs('n')] = 0"),
    ),
    sent(Kind.UNMARKED, "Retired()] = DEFAULT`", NUMBER, taking(""), taking(RETIRED), taking("")),
    sent(
        Kind.RETYPED,
        "add one with another name",
        NUMBER,
        taking("n: bytes = b''"),
        taking(f"{RETIRED}, m: bytes = b''"),
    ),
    sent(
        Kind.RETYPED,
        '`@command(name="put_v2")`',
        NUMBER,
        taking("n: bytes"),
        new_command(NUMBER[0], "n: bytes"),
    ),
    sent(
        Kind.EXTRA_REMOVED,
        "make it a new command",
        [model(options="extra='allow'")],
        model(),
        new_command(model(options="extra='allow'"), "order: A", A),
    ),
    sent(
        Kind.MOVED,
        "add new fields last",
        [struct(TWO[0], options=ARRAY)],
        struct(*TWO[::-1], options=ARRAY),
        struct(*TWO, options=ARRAY),
    ),
    sent(
        Kind.KEY_MOVED,
        "Encode a as 'a' again",
        [struct(*TWO, options="frozen=True")],
        struct(*TWO, options="rename={'a': 'b', 'b': 'a'}"),
        struct(*TWO, options="rename={'a': 'a'}"),
    ),
    sent(
        Kind.PRESENCE_CHANGED,
        "make it a new command",
        [typed("a: int")],
        typed("a: NotRequired[int]"),
        new_command(typed("a: int"), "order: A", "class A(TypedDict):\n    a: NotRequired[int]\n"),
    ),
    sent(
        Kind.ENUM_REPLACED,
        '`__stored_as__ = {"NEW": "OLD"}`',
        [taking("n: Plan", enum("SLOW = 1"))],
        taking("n: Tier", FAST),
        taking("n: Tier", enum("__stored_as__ = {'HIGH': 'SLOW'}", "HIGH = 1", name="Tier")),
    ),
    sent(
        Kind.ENUM_REPLACED,
        "mark it with Retired(), and add one with another name",
        [taking("n: Plan", FAST)],
        taking("n: Tier", FAST),
        taking("n: Annotated[Plan, Retired()] = Plan.SLOW, m: Tier | None = None", FAST),
    ),
    sent(
        Kind.VALUES_REPLACED,
        "Accept both",
        [taking("n: Literal['a']")],
        taking("n: Literal['b']"),
        taking("n: Literal['a', 'b']"),
        taking("n: Literal['b']"),
    ),
    sent(
        Kind.TAG_REMOVED,
        '`__tag__ = "A"`',
        [taking("n: A | B", A + B)],
        taking("n: A", A),
        taking("n: A", record("A", "__tag__ = 'A'")),
    ),
    sent(
        Kind.TEXT_LABELLED,
        "straight to a StrEnum",
        [taking("n: str")],
        taking("n: str | Plan", enum("A = 'a'", base="enum.StrEnum")),
        taking("n: Plan", enum("A = 'a'", base="enum.StrEnum")),
    ),
    sent(
        Kind.TEXT_LABELLED,
        "mark it with Retired(), and add one with another name",
        [taking("n: str")],
        taking("n: str | UUID"),
        taking("n: Annotated[str, Retired()] = '', m: UUID | None = None"),
    ),
    sent(
        Kind.RETIRED_RETYPED,
        "choose another name",
        [*NUMBER, taking(RETIRED), taking("")],
        taking("n: bytes = b''"),
        taking("m: bytes = b''"),
    ),
    sent(
        Kind.RETIRED_DISPLACED,
        "in its place",
        [struct("n: int = 0", options=ARRAY), struct(RETIRED, options=ARRAY)],
        struct(TWO[0], options=ARRAY),
        struct(RETIRED, TWO[0], options=ARRAY),
    ),
    sent(
        Kind.RETIRED_DEFAULT_CHANGED,
        "delete the line",
        [*NUMBER, taking(RETIRED)],
        taking(RETIRED.replace("0", "1")),
        taking(""),
    ),
    sent(
        Kind.OMISSION_ADDED,
        "Remove omit_defaults",
        [struct(TWO[0], options="")],
        struct(*TWO, options=OMITS),
        struct(*TWO, options=""),
    ),
    sent(
        Kind.OMISSION_LOST,
        "Restore Since(2)",
        [SINCE._replace(version=3)],
        taking("n: Annotated[int, Since(3)] = 0", version=3),
        SINCE._replace(version=3),
    ),
    sent(
        Kind.OMITTED_DEFAULT_CHANGED,
        "Remove Since(2), after which the default is free to change",
        [SINCE],
        taking("n: Annotated[int, Since(2)] = 1", version=2),
        taking("n: int = 0", version=2),
        taking("n: int = 1", version=2),
    ),
    Case(
        verdicts._NO_DEFAULT_OF_SENT,
        "`m: TYPE | None = None`",
        NUMBER,
        taking("m: int, n: int = 0"),
        [taking("n: int = 0, m: int | None = None")],
    ),
]


def copy_of(classes: str) -> str:
    """Return the classes under other names. That of `Order` is `Passed`."""
    names = "|".join(re.findall(r"^class (\w+)", classes, re.MULTILINE))
    return re.sub(rf"\b({names})\b", r"\1Copy", classes) + "\nPassed = OrderCopy"


def follow(case: Case, roles: str) -> None:
    is_stored = "stored" in roles

    def load(code: Code, *passed: str) -> Any:
        return (code if is_stored else code._replace(migrate="")).load(roles, *passed)

    harness: Harness = MachineHarness(load(case.before[0]))
    if is_stored:
        run(harness, f"self.orders['a'] = {case.row}")
    for code in case.before[1:]:
        harness.restart(load(code))
    with pytest.raises(ConfigError) as refusal:
        harness.restart(load(case.edit))
    message = str(refusal.value)
    is_by_definition = "but a call takes it. Write Retired() without a version" in message
    assert case.quote in message or is_by_definition
    if case.rule.verdict is Verdict.NEEDS_MARK and not is_by_definition:
        fixed = (re.escape(each) for each in re.split(r"\{+[\w!]*|\}+", case.rule.advice))
        assert re.search(".*".join(fixed), message), "another rule has refused it"
    passed = [copy_of(case.before[-1].classes)] if COPY in message else []
    for code in case.before[-1:] * len(passed) + case.remedy:
        harness.restart(load(code, *passed))
        harness.upgrade()
    if is_stored:
        assert (
            read(
                harness,
                f"(lambda self, it: {case.check})(self, next(iter(self.orders.values()), None))",
            )
            == "True"
        )


def cases() -> Iterator[Any]:
    for roles, listed in (
        ("stored", STORED_CASES),
        ("returned", RETURNED_CASES),
        ("sent", SENT_CASES),
    ):
        for number, case in enumerate(listed):
            # A field has no union only where something else than its rows takes it.
            is_for_calls = case.quote == "Add one with another name"
            yield pytest.param(
                case,
                f"{roles} sent" if is_for_calls else roles,
                id=f"{roles} {number}: {case.quote}",
            )
    for number, case in enumerate(STORED_CASES):
        # No call takes a model with private attributes.
        roles = (
            "stored indexed returned"
            if "_old" in case.before[0].classes
            else "stored indexed returned sent"
        )
        yield pytest.param(case, roles, id=f"all roles {number}: {case.quote}")


@pytest.mark.slow_variants
@pytest.mark.parametrize(("case", "roles"), [*cases()])
def test_remedy_is_accepted_and_keeps_the_values(case: Case, roles: str) -> None:
    follow(case, roles)


def test_copy_for_calls_keeps_its_position_in_a_union_by_its_tag() -> None:
    def load(size: str, above: str, passed: str) -> Any:
        code = order(f"size: {size}", above=above + B, put="order: Passed | B")
        return code.load("stored sent", passed)

    harness: Harness = MachineHarness(load("Size", SIZES, "Passed = Order"))
    with pytest.raises(ConfigError, match="as its __tag__"):
        harness.restart(load("Size", record("Size"), "Passed = Order"))
    copy = copy_of(order("size: Size", "__tag__ = 'Order'", above=SIZES).classes)
    copy = copy.replace("'OrderCopy'", "'Order'")
    harness.restart(load("Size", SIZES, copy))
    harness.restart(load("Size | A", SIZES + A, copy))


def test_each_refusing_rule_has_a_case() -> None:
    defined: list[Any] = [*vars(verdicts).values()]
    defined += [rule for each in defined if each.__class__ is dict for rule in each.values()]
    rules = {each for each in defined if isinstance(each, verdicts._Rule)}
    refusing = {each for each in rules if each.verdict is Verdict.NEEDS_MARK}
    followed = {each.rule for each in (*STORED_CASES, *RETURNED_CASES, *SENT_CASES)}
    # That one is for a property that has no rule yet, so no edit reaches it.
    assert refusing - followed == {verdicts._NO_RULE}
