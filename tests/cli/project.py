"""An application's working directory, in which a test runs the command line."""

import asyncio
import shlex
import sys
import types
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig
from mosaik.cli import main
from mosaik.errors import GroupMismatch, GroupTerminated
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members

FIRST = """
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Annotated
from uuid import UUID, uuid4
from pydantic import BaseModel, SecretStr
from mosaik import IndexOf, Machine, Retired, Since, StoredAs, Table, command, query

class Kind(StrEnum):
    PLAIN = "plain"
    RARE = "rare"
class Request(BaseModel):
    name: str
@dataclass
class Order:
    kind: Kind = Kind.PLAIN
    fax: str = ""
    currency: str = "EUR"
class Shop(Machine, name="shop"):
    limit: int = 10
    orders: dict[str, Order] = {}
    @command
    def put(self, request: Request, count: int = 1) -> None:
        self.orders[request.name] = Order()
    @command
    def expire(self) -> None: ...
    @command
    def plan(self) -> None:
        self.schedule(type(self).expire(), after=3600.0, key="nightly")
    @query
    def size(self, of: str = "") -> int:
        return len(self.orders)
"""


class Project:
    """A working directory with the module ``shop``, and the command line in it."""

    def __init__(self, patch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self._patch = patch
        self._capsys = capsys
        self.module: Any = None

    def edit(self, changes: dict[str, str], source: str = FIRST) -> None:
        for before, after in changes.items():
            assert before in source
            source = source.replace(before, after)
        self.module = module = types.ModuleType("shop")
        del module.__spec__  # If it is None, Python 3.15 warns as it formats a traceback.
        self._patch.setitem(sys.modules, "shop", module)
        exec(compile(source, "shop", "exec", dont_inherit=True), vars(module))

    async def run(self, line: str) -> tuple[int, str]:
        status = await asyncio.to_thread(main, shlex.split(line))
        return status, "".join(self._capsys.readouterr())

    async def dump(self) -> None:
        status, text = await self.run("schema dump shop:Shop")
        assert status == 0, text
        Path("shop.json").write_text(text)

    async def check(self, options: str = "--against shop.json") -> tuple[int, str]:
        return await self.run(f"schema check shop:Shop {options}")

    @asynccontextmanager
    async def node(
        self, storage: str = "sqlite", *, auto_upgrade: bool = True
    ) -> AsyncGenerator[AnyGroup]:
        consensus = ConsensusConfig(bootstrap_delay=0.01, auto_upgrade=auto_upgrade)
        async with asyncio.timeout(60), Members(Path(), OVER_TLS) as members:
            member = await members.add(directory=Path("data"), storage=storage, consensus=consensus)
            Path("mosaik.toml").write_text(
                f'[network]\nname = "app"\nlisten = "{member.addresses[0]}"\n'
                '[group]\nkey_file = "shop.key"\n'
            )
            yield await member.start(machine=self.module.Shop)

    async def refusal(self, storage: str = "sqlite") -> str:
        """Start a node, and return why it refuses the code, or ""."""
        try:
            async with self.node(storage):
                return ""
        except GroupTerminated as error:
            cause = error.__cause__
        assert isinstance(cause, GroupMismatch)
        return str(cause)


@pytest.fixture
def project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Project:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    KEY.write_file("shop.key")
    project = Project(monkeypatch, capsys)
    project.edit({})
    return project
