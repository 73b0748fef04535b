"""A machine whose unfinished work holds the mark."""

from dataclasses import dataclass
from typing import Annotated

from mosaik import IndexOf, Machine, Rejected, Table, TaskRun, backfill, command, task
from mosaik.services.operations.timers import list_sweeps
from tests.services.purge.backends import on
from tests.services.purge.people import MARK
from tests.support.members import AnyGroup, Members
from tests.support.probes import replica_of
from tests.waiting import until


@dataclass
class Account:
    login: str
    visits: int = 0


@task(backoff=1000)
async def greet(run: TaskRun, key: str) -> None:
    raise Rejected("unknown") if key else LookupError(MARK)


@task(attempts=1)
async def expire_and_purge(run: TaskRun) -> None:
    await run.group.execute(Accounts.expire())
    await run.group.purge()


class Accounts(Machine, name="accounts", tasks=[greet, expire_and_purge]):
    rows: Table[str, Account] = Table()

    @command
    def fill(self) -> None:
        """Add too many rows to index at once. The row after the mark repeats a login."""
        for key in (*(f"a{number:03}" for number in range(600)), MARK):
            self.rows[key] = Account(key)
        self.rows["twin"] = Account("a000")

    @command
    def put(self, keys: list[str]) -> None:
        for key in keys:
            self.rows[key] = Account(key)

    @command
    def erase(self, keys: list[str]) -> None:
        for key in keys:
            del self.rows[key]

    @command
    def welcome(self, key: str) -> None:
        greet.enqueue(key)

    @command
    def remind(self, key: str) -> None:
        self.schedule(Accounts.erase([key]), after=0, key="reminder")

    @command
    def count(self, start: str | None = None) -> None:
        self.context.start(Accounts.visit(), key="count", start=start)

    @command
    def night_falls(self) -> None:
        expire_and_purge.enqueue()

    @command
    def expire(self) -> None:
        self.context.start(Accounts.drop(), key="expire")

    @backfill(over="rows")
    def drop(self, key: str, row: Account) -> None:
        del self.rows[key]

    @backfill(over="rows")
    def visit(self, key: str, row: Account) -> None:
        if key.endswith("!"):
            raise ValueError
        row.visits += 1


class IndexedAccounts(Accounts):
    by_login: Annotated[Table[str, str], IndexOf("rows", "login", unique=True)]


async def stop_index_build_at_mark(members: Members) -> AnyGroup:
    """Start a member whose index build is stopped with the mark as its cursor, and delete that row."""
    member = await members.start(on("sqlite", machine=Accounts))
    await member.group.execute(Accounts.fill())
    group = await member.restart(machine=IndexedAccounts)
    await until(lambda: any(each.fault for each in list_sweeps(replica_of(group))), 60)
    await group.execute(Accounts.erase([MARK]))
    return group
