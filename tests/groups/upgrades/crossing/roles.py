"""The table of roles: the part of a machine that gives the type ``T`` a role, and no other.

Each role has a command ``put_<role>``, which takes a tag and the number of a value. The machine reports
what it holds as text, because returning the value would give ``T`` a second role.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final


class Way(Enum):
    """How a value gets to its reader."""

    STORED = auto()
    KEYED = auto()
    INDEXED = auto()
    #: The machine gets it as an argument, now or later.
    RECEIVED = auto()
    RETURNED = auto()
    EMITTED = auto()
    RAISED = auto()


STORING: Final = Way.STORED, Way.KEYED, Way.INDEXED
RETURNING: Final = Way.RETURNED, Way.EMITTED, Way.RAISED


@dataclass(frozen=True)
class Role:
    """One use of ``T``.

    Attributes:
        members: The attributes, commands and queries of the machine.
        globals: What the module defines before the machine.
        is_shared: Whether the value passes between two processes, so that it needs a group.
        is_sorted: Whether ``T`` is a key of a `Table`.
        is_unique: Whether a second row with the same value must be refused.
        is_delayed: Whether the value arrives once after each of the `DELAYS`.
    """

    name: str
    way: Way
    members: str
    globals: str = ""
    is_shared: bool = False
    is_sorted: bool = False
    is_unique: bool = False
    is_delayed: bool = False


#: Seconds that pass after each step of a rollout, and those after which timers and tasks are due.
STEP: Final = 4
DELAYS: Final = (STEP, 2 * STEP, 4 * STEP)


def _keyed(name: str, declaration: str, add: str, *, is_sorted: bool = False) -> Role:
    members = f"""
        {name}: {declaration}

        @command
        def put_{name}(self, tag: str, number: int) -> None:
            self.{name}.{add.format("self.take(tag, number)")}

        @query
        def read_{name}(self, numbers: list[int]) -> tuple[list[str], list[int]]:
            found = [number for number in numbers if VALUES[number] in self.{name}]
            return [show(key) for key in self.{name}], found
    """
    return Role(name, Way.KEYED, members, is_sorted=is_sorted)


def _indexed(name: str, *, is_unique: bool) -> Role:
    """Every other row gets its value by an assignment, which a model does not convert."""
    key, lookup = (
        "tuple[T, str]",
        f"[tag for _, tag in self.{name}.range(prefix=(VALUES[number],))]",
    )
    if is_unique:
        key, lookup = "T", f"[*filter(None, [self.{name}.get(VALUES[number])])]"
    members = f"""
        {name}_rows: dict[str, Row] = {{}}
        {name}: Annotated[
            Table[{key}, str], IndexOf("{name}_rows", "value", unique={is_unique}, skip_none=True)
        ]

        @command
        def put_{name}(self, tag: str, number: int) -> None:
            value = self.take(tag, number)
            self.{name}_rows[tag] = Row(value=value)
            if len(self.{name}_rows) % 2:
                self.{name}_rows[tag].value = value

        @query
        def read_{name}(self, numbers: list[int]) -> tuple[list[str], dict[int, list[str]]]:
            found = {{number: {lookup} for number in numbers}}
            return [*self.{name}.values()], found
    """
    return Role(name, Way.INDEXED, members, is_sorted=True, is_unique=is_unique)


_ROLES: Final = [
    Role(
        "stored",
        Way.STORED,
        """
        stored: dict[str, T] = {}

        @command
        def put_stored(self, tag: str, number: int) -> None:
            self.stored[tag] = self.take(tag, number)

        @query
        def read_stored(self, numbers: list[int]) -> dict[str, str]:
            return {tag: show(value) for tag, value in self.stored.items()}
        """,
    ),
    _keyed("dict_key", "dict[T, int] = {}", "setdefault({}, 0)"),
    _keyed("set_item", "set[T] = set()", "add({})"),
    _keyed("table_key", "Table[T, int]", "setdefault({}, 0)", is_sorted=True),
    _indexed("index", is_unique=False),
    _indexed("unique_index", is_unique=True),
    Role(
        "argument",
        Way.RECEIVED,
        """
        @command
        def put_argument(self, tag: str, value: T) -> None:
            self.applied.append(tag)
            self.note(tag, RELEASE, show(value))
        """,
        is_shared=True,
    ),
    Role(
        "timer",
        Way.RECEIVED,
        f"""
        @command
        def put_timer(self, tag: str, number: int) -> None:
            value = self.take(tag, number)
            for delay in {DELAYS}:
                self.schedule(Shop.ring(tag, value), after=delay, key=f"{{tag}} {{delay}}")

        @command
        def ring(self, tag: str, value: T) -> None:
            self.note(tag, RELEASE, show(value))
        """,
        is_delayed=True,
    ),
    Role(
        "task",
        Way.RECEIVED,
        f"""
        @command
        def put_task(self, tag: str, number: int) -> None:
            value = self.take(tag, number)
            for delay in {DELAYS}:
                deliver.using(after=delay).enqueue(tag, value)
        """,
        """
        @task(attempts=100, backoff=1)
        async def deliver(run: TaskRun, tag: str, value: T) -> Any:
            return Shop.note(tag, RELEASE, show(value))

        LISTED["tasks"] = [deliver]
        """,
        is_delayed=True,
    ),
    # Retries with the same idempotency key also make it a cached result.
    Role(
        "result",
        Way.RETURNED,
        """
        @command
        def put_result(self, tag: str, number: int) -> T:
            return self.take(tag, number)
        """,
        is_shared=True,
    ),
    Role(
        "event",
        Way.EMITTED,
        """
        @command
        def put_event(self, tag: str, number: int) -> None:
            self.emit(tag, self.take(tag, number))
        """,
        """
        LISTED["events"] = [T]
        """,
        is_shared=True,
    ),
    Role(
        "rejection",
        Way.RAISED,
        """
        @command
        def put_rejection(self, tag: str, number: int) -> None:
            raise Declined("declined", self.take(tag, number))
        """,
        """
        class Declined(Rejected):
            value: T

            def __init__(self, message: str, value: T) -> None:
                super().__init__(message)
                self.value = value

        LISTED["rejections"] = [Declined]
        """,
        is_shared=True,
    ),
]
ROLES: Final = {role.name: role for role in _ROLES}

#: The roles that one type has at once: each alone, and then some together.
COMBINATIONS: Final = [
    *((name,) for name in ROLES),
    ("stored", "dict_key", "index", "timer"),
    ("stored", "unique_index", "argument", "result", "event", "rejection"),
]
