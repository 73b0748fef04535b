"""``mosaik state show`` for one row and with ``--where``, and the fields in ``mosaik state history``."""

import asyncio
import json
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import msgspec
import pytest
from pydantic import SecretStr

from mosaik import EncryptionKey, IndexOf, Machine, Operator, Table, command
from mosaik.cli import main
from mosaik.client.operator import fetch_rows
from mosaik.protocol.operators.operations import ReadRow
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members

pytestmark = pytest.mark.real_time
Run = Callable[..., Awaitable[str]]


class Color(Enum):
    RED = "r"


class Level(IntEnum):
    HIGH = 3


class Right(Flag):
    READ = 1
    WRITE = 2


@dataclass
class User:
    email: str
    pin: SecretStr
    age: int = 30
    address: dict[str, str] = field(default_factory=dict[str, str])


TIMES = [datetime(2026, 3, 1, 14, 30, tzinfo=UTC), datetime.fromisoformat("2026-03-01T14:30")]
PLAIN: list[Any] = [
    "a",
    "7",
    7,
    -1,
    2**2100,
    1.5,
    float("inf"),
    None,
    True,
    b"\x00\xff",
    "null",
    '"q"',
    "",
]
KEYS: list[Any] = [*PLAIN, UUID(int=5), date(2026, 3, 1), "2026-03-01", ("a", (Color.RED, b"1"))]
KEYS.extend([Color.RED, *TIMES, Decimal("1.10")])


Part = str | int | float | bytes | UUID | date | Color | None


class Users(Machine, name="users"):
    users: dict[UUID, User] = {}
    by_email: Annotated[Table[str, UUID], IndexOf("users", "email", unique=True)]
    mixed: Table[Part | datetime | Decimal | tuple[str, tuple[Color, bytes]], int]
    colors: dict[Color | str, int] = {}
    levels: set[Level] = set()
    rights: dict[Right, int] = {}
    queue: deque[str] = deque()
    preset: dict[str, int] = {"a": 1}
    notes: list[str] = []

    def on_new_cluster(self, context: object, origin: int) -> None:
        self.mixed.update(dict.fromkeys(TIMES, 0))  # A command may not be the first to mix them.

    @command
    def add(self, first: int, count: int) -> None:
        for at in range(first, first + count):
            city = {"city": "Oslo" if at % 2 else "Rome"}
            self.users[UUID(int=at)] = User(f"u{at}@x", SecretStr("hunter2"), at, city)
            self.notes.append("note")

    @command
    def move(self, city: str, pin: SecretStr) -> None:
        self.users[UUID(int=1)].address["city"] = city
        self.users[UUID(int=1)].pin = pin

    @command
    def fill(self) -> None:
        self.mixed.update((key, at) for at, key in enumerate(KEYS))
        self.colors.update({Color.RED: 1, "RED": 2})
        self.levels.add(Level.HIGH)
        self.rights.update({Right.READ: 1, Right.READ | Right.WRITE: 3, Right(0): 0})
        self.queue.extend("abcd")
        self.queue.popleft()


@pytest.fixture
def backups(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The backups that an operator has fetched."""
    fetched: list[object] = []
    backup = Operator.backup

    def counting(*arguments: Any, **named: Any) -> Any:
        fetched.append(arguments)
        return backup(*arguments, **named)

    monkeypatch.setattr(Operator, "backup", counting)
    return fetched


@pytest.fixture
async def run(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Run:
    """Start an encrypted member with three users on disk. Return a function that runs ``mosaik state``."""
    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    (secret := EncryptionKey.generate()).write_file("data.key")
    network = {"name": "app", "encryption_key": secret}
    member = await members.add(OVER_TLS, network=network, directory=Path("node"))
    group = await member.start(
        machine=Users, storage="sqlite", steps=lambda it: it.with_row_storage("file")
    )
    await group.execute(Users.add(0, 3))

    async def run(
        *words: str, status: int = 0, key: str = "group.key", decrypts: bool = True
    ) -> str:
        options = f"--network app --bootstrap {member.addresses[0]} --key-file {key}".split()
        options += ["--encryption-key-file", "data.key"] if decrypts else []
        line = ["state", words[0], *options, *words[1:]]
        assert await asyncio.to_thread(main, line) == status, capsys.readouterr()
        return capsys.readouterr()[1 if status else 0]

    return run


@pytest.mark.slow
async def test_show_finds_every_listed_key_as_a_backup_does_but_without_one(
    members: Members, run: Run, backups: list[object]
) -> None:
    await members[0].group.execute(Users.fill())
    for name in "mixed", "colors", "levels", "rights", "queue", "preset", "users":
        rows = [*map(json.loads, (await run("show", name, "--json")).splitlines())]
        assert rows
        backups.clear()
        for row in rows:
            key = row["key"]
            text = key if isinstance(key, str) else json.dumps(key)
            found = (await run("show", "--json", "--", name, text)).splitlines()
            assert row in map(json.loads, found)
        assert not backups


async def test_show_answers_for_a_missing_or_mistaken_key_without_a_backup(
    run: Run, backups: list[object]
) -> None:
    for name, key in ("users", str(UUID(int=9))), ("users", "no-uuid"), ("queue", "0"):
        assert "has no row" in await run("show", name, key, status=5)
    assert "it has by_email, colors" in await run("show", "user", "1", status=1)
    assert "it has by_email, colors" in await run("show", "@headers", "1", status=1)
    assert "leave out the key" in await run("show", "notes", "1", status=1)
    assert not backups
    assert "fetching a backup" in await run("show", "users", "k" * 5000, status=5)


async def test_show_follows_an_index_to_its_row_in_a_member_and_in_a_backup(
    members: Members, run: Run, backups: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik")
    text = await run("show", "by_email", "u1@x", "--member", members[0].addresses[0])
    assert f'users["{UUID(int=1)}"] = {{"@": "User", "email": "u1@x", "pin": "**********"' in text
    assert json.loads(await run("show", "by_email", "u1@x", "--json"))["row"]["value"]["age"] == 1
    assert not backups
    assert "ReadRow" in caplog.text
    assert "u1@x" not in caplog.text
    assert await run("show", "by_email", "u1@x", "--at", str(members[0].group.committed)) == text


@pytest.mark.slow
async def test_one_row_needs_the_rights_and_the_encryption_key_of_a_backup(run: Run) -> None:
    row = "show", "by_email", "u1@x"
    KEY.issue("ops", role="operator").write_file("operator.key")
    KEY.issue("web", role="write").write_file("write.key")
    assert "u1@x" in await run(*row, key="operator.key")
    assert await run(*row, key="write.key", status=4)
    assert "--encryption-key-file" in await run(*row, status=1, decrypts=False)


@pytest.mark.slow
async def test_answer_of_a_member_does_not_grow_with_the_state(members: Members) -> None:
    member = await members.add(OVER_TLS, network={"name": "app"})
    group = await member.start(machine=Users)
    requests = ReadRow("by_email", "u1@x"), ReadRow("users", "none"), ReadRow("notes", "1")
    sizes: list[list[int]] = []
    async with member.operator() as operator:
        for first, count in (0, 3), (3, 300):
            await group.execute(Users.add(first, count))
            answers = [await fetch_rows(operator, each) for each in requests]
            sizes.append([len(msgspec.msgpack.encode(each.rows)) for each in answers])
    assert sizes[0] == sizes[1]


@pytest.mark.slow
async def test_where_selects_rows_and_refuses_a_condition_that_cannot_match(run: Run) -> None:
    async def ages(*conditions: str) -> list[int]:
        text = await run("show", "users", "--json", *(f"--where={it}" for it in conditions))
        return [json.loads(line)["value"]["age"] for line in text.splitlines()]

    assert await ages("address.city=Rome") == [0, 2]
    assert await ages("address.city=Rome", "age=2") == [2]
    assert await ages("email=nobody") == []
    assert "did you mean email?" in await run("show", "users", "--where=emial=a", status=1)
    assert "is a secret" in await run("show", "users", "--where=pin=hunter2", status=1)
    assert "FIELD=VALUE" in await run("show", "users", "--where=age", status=2)
    assert "ATTRIBUTE" in await run("show", "--where=age=1", status=2)


@pytest.mark.slow
async def test_member_searches_and_counts_as_a_backup_does(
    members: Members, run: Run, backups: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik")
    await members[0].group.execute(Users.fill())
    searches = {
        ("users", "--where=email>u0@x", "--count"): "2\n",
        ("users", "--count", "--json"): '{"count": 3}\n',
        ("users", "--count", "--limit=0"): "0\n",
        ("by_email", "--where=_key>u0@x", "--limit=1"): f'KEY   VALUE\nu1@x  "{UUID(int=1)}"\n',
        ("queue", "--where=_value=c"): 'KEY  VALUE\n1    "c"\n',
        ("levels", "--where=_key=HIGH"): "KEY   VALUE\nHIGH  null\n",
        ("preset", "--where=_value<2"): "KEY  VALUE\na    1\n",
        ("notes", "--where=0=note"): 'KEY   VALUE\n      ["note", "note", "note"]\n',
    }
    for words, expected in searches.items():
        assert await run("show", *words) == expected
    assert not backups
    assert "FindRows" in caplog.text
    assert "u0@x" not in caplog.text
    for words, expected in searches.items():
        assert await run("show", *words, "--at", str(members[0].group.committed)) == expected


@pytest.mark.slow
async def test_search_needs_the_rights_and_the_encryption_key_of_a_backup(run: Run) -> None:
    count = "show", "users", "--count", "--where=age>0"
    KEY.issue("ops", role="operator").write_file("operator.key")
    KEY.issue("web", role="write").write_file("write.key")
    assert await run(*count, key="operator.key") == "2\n"
    assert await run(*count, key="write.key", status=4)
    # The error for an unknown entry would name those that the rows have.
    mistaken = "show", "users", "--where=address.cty=Oslo"
    assert "address.city" in await run(*mistaken, status=1)
    for words in count, mistaken:
        assert "--encryption-key-file" in await run(*words, status=1, decrypts=False)


@pytest.mark.slow
async def test_history_shows_only_the_changed_fields_and_no_secret(
    members: Members, run: Run
) -> None:
    for pin in "hunter2", "swordfish":
        await members[0].group.execute(Users.move("Bern", SecretStr(pin)))
    text = await run("history", "users", str(UUID(int=1)))
    row = f'users["{UUID(int=1)}"]'
    assert [line.strip() for line in text.splitlines() if line.startswith(" ")][1:] == [
        f'- {row}.address.city = "Oslo"',
        f'+ {row}.address.city = "Bern"',
        f"~ {row} differs in a part that is not shown, such as a secret",
    ]
    assert "hunter2" not in text
    assert "swordfish" not in text


@pytest.mark.slow
async def test_history_shows_who_corrected_a_row_and_why(run: Run) -> None:
    row = "users", str(UUID(int=1))
    await run("set", *row, "--field=age=41", "--field=pin=swordfish", "--reason=ticket 7", "--yes")
    *_, cause, before, after = (await run("history", *row)).splitlines()
    assert '@correct(reason="ticket 7"' in cause
    assert "edits" not in cause
    assert (before[-8:], after[-9:]) == (".age = 1", ".age = 41")
    assert "swordfish" not in await run("history", *row, "--json")
