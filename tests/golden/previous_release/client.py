"""A client process of either release. It loads both groups, and remembers what they acknowledged.

It is also a node of the members' network, with both ends of a stream, and an operator that keeps asking
every member for its status.

Its arguments are its name and a member's configuration file. It serves the requests of a `Process`, and
exits with a traceback at the first wrong reply. An unknown outcome is one, because a quorum is always up.

To cover another feature, add a `Workload` to `serve`. Values are compared by their ``repr``, since equality
ignores the digits of a `Decimal`.
"""

import asyncio
import json
import sys
import tomllib
from collections.abc import AsyncIterable, Awaitable
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from opentelemetry.trace import NonRecordingSpan, SpanContext, use_span

from mosaik import Client, Consistency, GroupKey, Network, Operator, Rejected
from mosaik.coordination import KV, Lock, LockLease, watch
from mosaik.errors import CommandFailed, MosaikError
from mosaik.groups import GroupReport
from mosaik.machines import KeyValue
from tests.golden.previous_release.machines import (
    Currency,
    Declined,
    Ledger,
    Payment,
    Receipt,
    describe_process,
    start_tracing,
)
from tests.waiting import until

#: Seconds for anything that must happen. A busy machine needs many.
TIMEOUT = 60
#: So many consecutive steps make every kind of call.
STEPS = 2


def assert_same(found: object, expected: object) -> None:
    assert repr(found) == repr(expected), f"found {found!r:.1200}, expected {expected!r:.1200}"


def trace_id_of(payment: Payment) -> int:
    """Every third payment has no trace."""
    return payment.number if payment.number % 3 else 0


async def error_of(call: Awaitable[object]) -> Exception:
    try:
        result = await call
    except (Rejected, CommandFailed) as error:
        return error
    raise AssertionError(f"the call returned {result!r}")


def connect(config: Path, group: str, address: str | None = None) -> Client[Any, Any, Any]:
    """Return a client of a group, which begins at the member with this address, or at any."""
    network = tomllib.loads(config.read_text())["network"]
    return Client(
        network["name"],
        bootstrap=[address] if address else [network["listen"], *network["bootstrap"]],
        key=GroupKey.from_file(config.with_name(f"{group}.key")),
        machine=KeyValue() if group == "store" else Ledger(),
        timeout=TIMEOUT,
    )


class Tick(NamedTuple):
    sender: str
    number: int


class Workload(Protocol):
    #: The stem of the group's key file.
    group: str
    #: What `watch` has yielded since the start.
    events: list[Any]

    def watch(self, client: Client[Any, Any, Any]) -> AsyncIterable[Any]: ...

    async def step(self, client: Client[Any, Any, Any], number: int) -> None:
        """Make some calls, check their outcomes, and remember what was acknowledged."""

    async def audit(self, client: Client[Any, Any, Any]) -> object:
        """Check one member's state against what was acknowledged, and return that whole state."""


class Payments:
    group = "group"

    def __init__(self, name: str) -> None:
        self.name = name
        self.events: list[Any] = []
        self.receipts: list[Receipt] = []

    def watch(self, client: Client[Any, Any, Any]) -> AsyncIterable[Any]:
        return watch(client, self.name, type=Payment, since=0, timeout=TIMEOUT)

    async def step(self, client: Client[Any, Any, Any], number: int) -> None:
        zone = timezone(timedelta(hours=number % 3))
        made_at = datetime(2024, 2, 29, 12, 30, 15, number, zone)
        currency = [*Currency][number % 2]
        payment = Payment(self.name, number, Decimal(f"{number}.50"), currency, made_at)
        # The client sends this context, and the leader stores it with the timers.
        context = SpanContext(trace_id_of(payment), 1, is_remote=False)
        with use_span(NonRecordingSpan(context)):
            self.receipts.append(await self._submit(client, payment))
        # A read under a lease sees what was just acknowledged.
        latest = self.receipts[-1]
        assert_same(await client.query(Ledger.receipt(latest.position)), latest)

    async def _submit(self, client: Client[Any, Any, Any], payment: Payment) -> Receipt:
        """Have a payment declined, failed and accepted. An odd number makes each call idempotent."""

        def key(call: str) -> str | None:
            return f"{call}/{payment.payer}/{payment.number}" if payment.number % 2 else None

        declined, failed, paid = await asyncio.gather(
            error_of(client.execute(Ledger.decline(payment), idempotency_key=key("decline"))),
            error_of(client.execute(Ledger.fail(payment), idempotency_key=key("fail"))),
            client.execute(Ledger.pay(payment), idempotency_key=key("pay")),
        )
        assert isinstance(declined, Declined), repr(declined)
        assert_same(declined.payment, payment)
        assert isinstance(failed, CommandFailed), repr(failed)
        assert f"LookupError: no account for payment {payment.number}" in str(failed), failed
        assert_same(paid.result.payment, payment)
        return paid.result

    async def audit(self, client: Client[Any, Any, Any]) -> object:
        async with asyncio.timeout(TIMEOUT):
            while await client.query(Ledger.unsettled()) > 0:
                await asyncio.sleep(0.05)
        (failed,) = await asyncio.gather(client.query(Ledger.receipt(-1)), return_exceptions=True)
        assert str(failed) == "the query raised KeyError: -1", repr(failed)
        receipts, settled = await client.query(Ledger.contents(), Consistency.WEAK)
        assert_same([each for each in receipts if each.payment.payer == self.name], self.receipts)
        assert_same(sorted(settled), [*range(len(receipts))])
        notified = await client.query(Ledger.notifications(), Consistency.WEAK)
        assert_same(sorted(position for position, _ in notified), [*range(len(receipts))])
        indexed = await client.query(Ledger.indexed(), Consistency.WEAK)
        assert_same(indexed, sorted((each.leader, each.position) for each in receipts))
        await until(lambda: len(self.events) >= len(self.receipts), TIMEOUT)
        assert_same([each.value for each in self.events], [each.payment for each in self.receipts])

        # Repeat the first and the latest idempotent calls of each client, whichever release ran them.
        keyed = [each for each in receipts if each.payment.number % 2]
        first = [each for each in keyed if each.payment.number == 1]
        latest = {each.payment.payer: each for each in keyed}
        repeated = [*first, *latest.values()]
        again = await asyncio.gather(*(self._submit(client, each.payment) for each in repeated))
        assert_same(again, repeated)
        return receipts, settled


class Keys:
    group = "store"

    def __init__(self, name: str) -> None:
        self.name = name
        self.events: list[Any] = []
        self.puts: list[tuple[str, bytes, int]] = []

    def watch(self, client: Client[Any, Any, Any]) -> AsyncIterable[Any]:
        return KV(client).watch(f"{self.name}/", since=0, timeout=TIMEOUT)

    async def step(self, client: Client[Any, Any, Any], number: int) -> None:
        key, value = f"{self.name}/{number:06}", b"\xff%d" % number
        revision = await KV(client).put(key, value, ttl=86400 if number % 2 else None)
        self.puts.append((key, value, revision))
        previous = self.puts[-2][1] if number else None
        assert await KV(client).compare_and_swap(f"latest/{self.name}", previous, value)

    async def audit(self, client: Client[Any, Any, Any]) -> object:
        items = [item async for item in KV(client).items()]
        own = [each for each in items if each.key.startswith(f"{self.name}/")]
        assert_same([(each.key, each.value, each.revision) for each in own], self.puts)
        assert_same({each.version for each in own}, {1})
        await until(lambda: len(self.events) >= len(self.puts), TIMEOUT)
        assert_same([(each.key, each.value, each.revision) for each in self.events], self.puts)
        return items


class Locks:
    """All clients increment a counter under one lock, and each keeps another while it watches that."""

    group = "store"

    def __init__(self, name: str) -> None:
        self.name = name
        self.events: list[Any] = []
        self.written: set[bytes] = set()
        self.kept: LockLease | None = None

    async def watch(self, client: Client[Any, Any, Any]) -> AsyncIterable[Any]:
        async with Lock(client, self.name, ttl=TIMEOUT) as self.kept:
            async for event in KV(client).watch("counter", since=0, timeout=TIMEOUT):
                yield event.value

    async def step(self, client: Client[Any, Any, Any], number: int) -> None:
        if number % STEPS:
            return
        async with Lock(client, "counter", ttl=TIMEOUT) as lease:
            item = await KV(client).get("counter")
            total, token = map(int, item.value.split()) if item else (0, 0)
            assert token < lease.token, f"the token fell from {token} to {lease.token}"
            value = b"%d %d" % (total + 1, lease.token)
            await KV(client).put("counter", value)
            self.written.add(value)

    async def audit(self, client: Client[Any, Any, Any]) -> object:
        await until(lambda: self.written <= {*self.events}, TIMEOUT)
        totals = [int(each.split()[0]) for each in self.events]
        assert_same(totals, [*range(1, len(totals) + 1)])
        assert self.kept is not None
        assert self.kept.is_held
        holder = (await Lock(client, self.name).state()).holder
        assert_same(holder and holder.token, self.kept.token)
        return await KV(client).get("counter")


class Stream:
    """Each client sends consecutive numbers to all clients, which it discovers through the members."""

    def __init__(self, name: str, network: Network, tasks: asyncio.TaskGroup) -> None:
        key = GroupKey.from_secret(b"the key of the stream never changes")
        self._name = name
        self._producer = network.streams().producer(Tick, name="ticks", key=key).build()
        self._consumer = network.streams().consumer(Tick, name="ticks", key=key).build()
        self.newest: dict[str, int] = {}
        tasks.create_task(self._produce())
        tasks.create_task(self._consume())

    async def _produce(self) -> None:
        for number in count():
            await self._producer.send(Tick(self._name, number))
            await asyncio.sleep(0.1)

    async def _consume(self) -> None:
        async for sender, number in self._consumer:
            assert_same(number - 1, self.newest.get(sender, number - 1))
            self.newest[sender] = number


class Load:
    """The workloads of this process. Each public coroutine is a request."""

    def __init__(
        self, config: Path, workloads: list[Workload], stream: Stream, tasks: asyncio.TaskGroup
    ) -> None:
        self._stream = stream
        self._config = config
        # These clients and their watches live through the whole upgrade.
        self._clients = {each: connect(config, each.group) for each in workloads}
        self._numbers = count()
        self._stepping = asyncio.Lock()
        self._resumed = asyncio.Event()
        #: An example of each problem that was seen, by the version of its source and by its code.
        self._problems: dict[str, dict[str, str]] = {}
        tasks.create_task(self._run())
        for group in "group", "store":
            tasks.create_task(self._watch_status(group))
        for each in workloads:
            tasks.create_task(self._collect(each))

    async def _collect(self, workload: Workload) -> None:
        async for event in workload.watch(self._clients[workload]):
            workload.events.append(event)

    async def _watch_status(self, group: str) -> None:
        network = tomllib.loads(self._config.read_text())["network"]
        addresses = sorted({network["listen"], *network["bootstrap"]})
        key = GroupKey.from_file(self._config.with_name(f"{group}.key"))
        async with Operator(network["name"], bootstrap=addresses, key=key, timeout=1) as operator:
            for address in cycle(addresses):
                with suppress(MosaikError):  # That member is being replaced.
                    self._note_problems(await operator.status(address))
                await asyncio.sleep(0.2)

    def _note_problems(self, report: GroupReport) -> None:
        versions = {each.peer: str(each.version) for each in report.members}
        for problem in report.problems:
            source, codes = report.peer, [problem.code]
            if (
                problem.code == "member_unhealthy" and problem.peer
            ):  # It passes on that member's own.
                listed = problem.message.rpartition(": ")[2].rstrip(".")
                source, codes = problem.peer, [it.replace(" ", "_") for it in listed.split(", ")]
            if source in versions:  # A member that has not opened its store lists no members.
                seen = self._problems.setdefault(versions[source], {})
                seen.update(dict.fromkeys(codes, problem.message))

    async def problems(self) -> dict[str, dict[str, str]]:
        """Return the problems that the members of each version have reported so far."""
        return self._problems

    async def _run(self) -> None:
        while await self._resumed.wait():
            await self._take_steps(self._clients)
            await asyncio.sleep(0.1)  # Leave some CPU time to the members.

    async def _take_steps(self, clients: dict[Workload, Client[Any, Any, Any]]) -> None:
        async with self._stepping:
            for number in islice(self._numbers, STEPS):
                await asyncio.gather(*(each.step(clients[each], number) for each in clients))

    async def work(self, addresses: list[str]) -> None:
        """Resume the load, and make every kind of call through each of these members."""
        self._resumed.set()
        for address in addresses:
            clients = {each: connect(self._config, each, address) for each in ("group", "store")}
            await self._take_steps({each: clients[each.group] for each in self._clients})
            await asyncio.gather(*(each.close() for each in clients.values()))

    async def pause(self) -> None:
        self._resumed.clear()
        async with self._stepping:
            pass

    async def audit(self, address: str) -> str:
        """Check a member's state, and return it. Every client must be paused."""
        states: list[object] = []
        for workload in self._clients:
            async with connect(self._config, workload.group, address) as client:
                states.append(await workload.audit(client))
        return repr(states)

    async def listen(self, senders: int) -> None:
        """Wait for a new item of the stream from so many clients."""
        newest = self._stream.newest
        before = {*newest.items()}
        await until(lambda: len(newest.items() - before) == senders, TIMEOUT)

    async def process(self) -> object:
        return describe_process()


async def serve(name: str, config: Path) -> None:
    requests = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(requests)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    member = tomllib.loads(config.read_text())["network"]
    async with (
        Network(member["name"], bootstrap=member["bootstrap"]) as network,
        asyncio.TaskGroup() as tasks,
    ):
        stream = Stream(name, network, tasks)
        load = Load(config, [Payments(name), Keys(name), Locks(name)], stream, tasks)
        async for line in requests:
            request = json.loads(line)
            reply = {"event": "response", "id": request.pop("id")}
            reply["result"] = await getattr(load, request.pop("op"))(**request)
            print(json.dumps(reply), flush=True)
        sys.exit("the test has ended")


if __name__ == "__main__":
    start_tracing()
    asyncio.run(serve(sys.argv[1], Path(sys.argv[2])))
