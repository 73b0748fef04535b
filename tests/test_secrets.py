"""A marked secret in each kind of place, and a search of every output for it."""

import asyncio
import json
import logging
import sys
from base64 import b64encode
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, PrivateAttr, SecretBytes, SecretStr
from typing_extensions import TypedDict

from mosaik import (
    IndexOf,
    Machine,
    MosaikError,
    Table,
    TaskRun,
    command,
    query,
    task,
)
from mosaik.admin.state import StateReader
from mosaik.cli import main
from mosaik.coordination import watch
from mosaik.machines import register_type
from mosaik.machines.machine.evaluation.declared_types import DeclaredTypes
from mosaik.testing import MachineHarness
from mosaik.web import http_error, server_sent_events
from tests.client.settings import OVER_TLS
from tests.planting import skips
from tests.support.fakes import KEY
from tests.support.members import Members

MARK = "MARKED"
#: It stands beside the secrets, so an output that shows nothing does not pass.
PUBLIC = "visible"
MASK = "**********"


def text(place: str) -> Any:
    """Return a plain text, as a command assigns it by mistake. Base64 has three alignments."""
    return f"{MARK}{MARK}-{place}"


def forms() -> Iterator[str]:
    yield from (MARK, MARK.encode().hex())
    yield from (b64encode((MARK * 2).encode()[at : at + 6]).decode() for at in range(3))


class Pin(pydantic.Secret[str]):
    pass


register_type(
    Pin, encode=lambda it: it.get_secret_value().encode(), decode=lambda it: Pin(it.decode())
)


class Login(BaseModel, frozen=True):
    name: str = PUBLIC
    token: SecretStr = SecretStr("")
    digest: str = Field(default="", exclude=True)

    @pydantic.field_serializer("token", when_used="json")
    def reveal(self, token: SecretStr) -> str:
        return token.get_secret_value()


class Profile(BaseModel, extra="allow"):
    name: str = PUBLIC
    _code: str = PrivateAttr(default="")


@pydantic.dataclasses.dataclass
class Note:
    hidden: str = Field(default="", exclude=True)


class Packed(msgspec.Struct, array_like=True):
    token: SecretStr
    login: Login


class Pair(NamedTuple):
    name: str
    token: SecretStr


class Keys(TypedDict):
    name: str
    token: SecretStr


@dataclass
class Box[T]:
    held: T


@dataclass
class Vault:
    name: str
    token: SecretStr
    raw: SecretBytes
    number: SecretStr
    optional: SecretStr | None
    either: SecretStr | str
    listed: list[SecretStr]
    keyed: dict[SecretStr, int]
    fixed: tuple[str, SecretStr]
    unique: frozenset[SecretStr]
    login: Login
    profile: Profile
    note: Note
    packed: Packed
    pair: Pair
    keys: Keys
    box: Box[SecretStr]
    pin: Pin
    anything: Any


def login_for(place: str) -> Login:
    return Login(token=SecretStr(text(place)), digest=text(f"{place}-excluded"))


def filled_vault() -> Vault:
    profile = Profile.model_validate({"more": SecretStr(text("extra"))})
    profile._code = text("private")  # pyright: ignore[reportPrivateUsage]
    number: Any = int.from_bytes(b"\x07" * 4)
    return Vault(
        PUBLIC,
        text("field"),
        text("bytes").encode(),
        number,
        text("optional"),
        text("either"),
        [text("list"), SecretStr(text("value"))],
        {text("key"): 1},
        (PUBLIC, text("tuple")),
        frozenset([text("set")]),
        Login.model_construct(token=text("model"), digest=text("excluded")),
        profile,
        Note(text("dataclass-excluded")),
        Packed(text("struct"), login_for("in-struct")),
        Pair(PUBLIC, text("named-tuple")),
        {"name": PUBLIC, "token": text("typed-dict")},
        Box(text("generic")),
        Pin(text("registered")),
        [login_for("any"), SecretBytes(text("any-bytes").encode())],
    )


@task(attempts=1)
async def verify(_run: TaskRun, login: Login) -> None:
    try:
        Login.model_validate({"token": [login.digest]})
    except ValueError as error:
        raise RuntimeError(PUBLIC) from error


class Bank(Machine, name="bank", events=[Vault, Keys], tasks=[verify]):
    vaults: dict[str, Vault] = {}
    logins: dict[int, Login] = {}
    by_digest: Annotated[Table[str, int], IndexOf("logins", "digest", unique=True)]
    by_both: Annotated[Table[tuple[str, str, int], int], IndexOf("logins", "name", "digest")]
    by_path: Annotated[Table[str, str], IndexOf("vaults", "login.digest", unique=True)]
    token: SecretStr | None = None
    tokens: dict[str, SecretStr] = {}
    owners: dict[SecretStr, str] = {}
    revoked: set[SecretStr] = set()
    recent: deque[SecretStr] = deque()

    @command
    def fill(self) -> Vault:
        self.vaults[PUBLIC] = filled_vault()
        self.token = text("attribute")
        self.tokens[PUBLIC] = text("row")
        self.owners[text("row-key")] = PUBLIC
        self.revoked.add(text("row-item"))
        self.recent.append(text("deque"))
        self.emit("vault", filled_vault())
        self.emit("keys", Keys(name=PUBLIC, token=text("event")))
        self.schedule(Bank.add(2, login_for("timer")), after=0, key="soon")
        self.schedule(Bank.add(3, login_for("pending")), after=3600, key="later")
        verify.enqueue(login_for("task"))
        return filled_vault()

    @command
    def add(self, key: int, login: Login) -> None:
        self.logins[key] = login

    @command
    def renew(self, token: SecretStr | str, packed: list[Packed], pin: Pin) -> SecretStr:
        self.tokens["renewed"] = text("renewed")
        result: SecretStr = text("result")
        return result

    @command
    def validate(self) -> None:
        Login.model_validate({"token": [text("failed-command")]})

    @command
    def spoil(self) -> None:
        unsavable: Any = print
        self.owners[text("failed-row")] = unsavable

    @query
    def all_tokens(self) -> dict[str, SecretStr]:
        return dict(self.tokens)

    @query
    def check(self) -> None:
        Login.model_validate({"token": [text("failed-query")]})


def refused_calls() -> list[Any]:
    wrong: Any = None
    return [
        Bank.add(9, login_for("argument")),  # a duplicate in the index
        Bank.add(wrong, login_for("invalid")),
        Bank.renew(text("invalid"), [Packed(text("invalid"), wrong)], Pin(text("invalid"))),
        Bank.validate(),
        Bank.spoil(),
    ]


def leaks_in(outputs: dict[str, str]) -> dict[str, str]:
    number = str(int.from_bytes(b"\x07" * 4))
    return {
        name: output[max(at - 80, 0) : at + 80]
        for name, output in outputs.items()
        for form in (*forms(), number)
        if (at := output.find(form)) >= 0
    }


@pytest.mark.real_time
async def test_no_output_shows_a_secret_from_any_kind_of_place(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    outputs: dict[str, str] = {}

    async def run(line: str, *more: str, status: int = 0) -> None:
        assert await asyncio.to_thread(main, [*line.split(), *more]) == status, capsys.readouterr()
        outputs[line] = "".join(capsys.readouterr())

    caplog.set_level(logging.DEBUG, "mosaik")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "bank", sys.modules[__name__])
    KEY.write_file("group.key")
    member = await members.add(OVER_TLS, directory=Path("node"))
    Path("mosaik.toml").write_text(
        f'[network]\nname = "app"\nlisten = "{member.addresses[0]}"\n'
        '[group]\nkey_file = "group.key"\nmachine = "bank:Bank"\n'
    )
    group = await member.start(machine=Bank, storage="sqlite")
    # Earlier releases have stored plain texts where a secret is declared.
    skips(DeclaredTypes.require).plant(monkeypatch)
    await run("execute fill")
    await group.execute(Bank.add(1, login_for("argument")))
    packed = [Packed(text("argument"), login_for("nested-argument"))]
    await group.execute(Bank.renew(text("argument"), packed, Pin(text("argument"))))
    for number, call in enumerate(refused_calls()):
        with pytest.raises(MosaikError) as raised:
            await group.execute(call)
        error = raised.value
        outputs[f"error {number}"] = f"{error!r} {error.__cause__} {http_error(error)}"
    body = server_sent_events(watch(group, since=0), duration=0.05)
    outputs["events"] = b"".join([each async for each in body]).decode()
    async with asyncio.timeout(60):
        while "task_failed" not in {getattr(it, "event", "") for it in caplog.records}:
            await asyncio.sleep(0.01)
    for line in ("query all_tokens", "task list", "task list --json", "timer list --json"):
        await run(line)
    await run("query check", status=1)
    await run("execute add", json.dumps({"key": 5, "login": {"token": [MARK]}}), status=2)
    await run("status --json")
    await run("state export online --format jsonl")
    await group.backup("backup")
    # The second snapshot covers entries that stay in the log, and that a dump does not replay.
    for _ in range(2):
        await group.execute(Bank.renew(text("argument"), packed, Pin(text("argument"))))
        await group.snapshot()
    await member.stop()
    await run("log dump sqlite --data-dir node --json")
    assert '"pruned": true' in outputs["log dump sqlite --data-dir node --json"]
    attributes = [each.name for each in StateReader("backup").state().attributes()]
    for name in attributes:
        await run(f"state show {name} --from backup")
        await run(f"state history {name} --json --from backup")
    await run("log dump backup")
    await run("log dump backup --json")
    await run("state export csv --format csv --from backup")
    await run("state export parquet --from backup")
    for path in [*Path("online").iterdir(), *Path("csv").iterdir()]:
        outputs[str(path)] = path.read_text()
    parquet = pytest.importorskip("pyarrow.parquet")
    for path in Path("parquet").iterdir():
        outputs[str(path)] = str(parquet.read_table(path).to_pylist())
    outputs["log"] = caplog.text

    assert leaks_in(outputs) == {}
    assert MARK.encode() in Path("backup").read_bytes()
    shown = "execute fill", "events", "query all_tokens", "log dump backup --json", "csv/vaults.csv"
    for name in (*shown, "parquet/vaults.parquet", "state show vaults --from backup"):
        assert PUBLIC in outputs[name], name
        assert MASK in outputs[name], name
    assert outputs["events"].count("data: ") == 2
    assert "token: " in outputs["error 3"]
    assert "ValidationError: token: " in outputs["log"]
    assert "digest" not in outputs["online/logins.jsonl"] + outputs["events"]
    assert "Login.digest is left out" in outputs["state export csv --format csv --from backup"]


def test_no_error_of_the_harness_shows_a_secret() -> None:
    harness, outputs = MachineHarness(Bank), dict[str, str]()
    harness.execute(Bank.add(1, login_for("argument")))
    for number, call in enumerate(refused_calls()[:3]):
        with pytest.raises(MosaikError) as raised:
            harness.execute(call)
        outputs[str(number)] = f"{raised.value!r} {getattr(raised.value, '__notes__', '')}"
    assert leaks_in(outputs) == {}


def release(*, exclude: bool) -> Any:
    account: Any = pydantic.create_model("Account", digest=(str, Field(exclude=exclude)))

    class Accounts(Machine, name="accounts"):
        if TYPE_CHECKING:
            accounts: dict[int, Any]
        else:
            accounts: dict[int, account] = {}

        @command
        def add(self, key: int, digest: bytes) -> None:
            self.accounts[key] = account(digest=digest.decode())

    return Accounts


async def test_release_that_excludes_a_field_hides_it_in_the_stored_rows(
    members: Members, tmp_path: Path
) -> None:
    rows: list[Any] = []
    for key, machine in enumerate([release(exclude=False), release(exclude=True)]):
        member = await members.add(OVER_TLS, directory=tmp_path / "node")
        group = await member.start(machine=machine, storage="sqlite")
        await group.execute(machine.add(key, b"d"))
        await group.backup(tmp_path / f"{key}")
        await member.stop()
        rows += [it.fields for _, it in StateReader(tmp_path / f"{key}").state().rows("accounts")]
    assert rows == [{"digest": "d"}, {}, {}]
