"""A lone blocking query stays on its thread, and anything but a plain result goes to the dispatcher."""

import gc
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from math import inf
from typing import Any, NamedTuple

import pytest

import mosaik
from mosaik import Consistency, Machine, PermissionDenied, QueryOffline, Rejected, command, query
from mosaik._system.sockets import Readability
from mosaik.blocking import KV, Client, Group, Network
from mosaik.blocking.handle import read
from mosaik.blocking.loop import LoopThread
from mosaik.client import direct
from mosaik.client.dispatch.queues import Queues
from mosaik.config import ClientsSection, Config
from mosaik.errors import ConfigError, GroupError, GroupTerminated
from mosaik.machines.key_value import GetRevision, KeyValueRejected, Range
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.calls.witness import WitnessReader
from mosaik.protocol.clients.wire import Replies, replies_codec
from mosaik.services.server.calls.queries import ClientQueries
from mosaik.services.server.connection import ClientConnection
from mosaik.transport import tls
from tests.blocking.support import KEY, direct_of, join, open_direct, until
from tests.support.probes import replica_of

AnyClient = Client[Any, Any, Any]
_runs = count()


class Missing(Rejected):
    pass


class Echo(Machine, name="echo", rejections=[Missing]):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def value(self) -> int:
        return self.total

    @query
    def one(self) -> int:
        return 1

    @query
    def repeat(self, text: str, times: int = 1) -> str:
        return text * times

    @query
    def fail(self, rejects: bool) -> int:
        next(_runs)
        raise Missing if rejects else KeyError


class Node(NamedTuple):
    network: Network
    group: Group[Any, Any, Any]

    def client(self, key: Any = KEY, **options: Any) -> AnyClient:
        addresses = self.network.addresses
        return Client("direct", bootstrap=addresses, key=key, machine=Echo(), timeout=20, **options)

    def connections(self) -> list[ClientConnection]:
        def find(group: Any) -> list[ClientConnection]:
            connection: Any = next(iter(replica_of(group).state.clients))
            return [*connection._steps.serve.func.__self__._connections]

        return read(self.group, find)


@pytest.fixture(autouse=True)
def eager_and_lasting_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct, "_OPEN_AFTER", 1)
    monkeypatch.setattr(direct, "_PERIOD", 1000)


@pytest.fixture(scope="module")
def node(network: Network) -> Iterator[Node]:
    """A second node on the background thread of ``network``."""
    config = Config(clients=ClientsSection(max_clients=3))
    with Network("direct", config=config) as own, join(own, KEY, Echo()) as group:
        group.execute(Echo.add())
        yield Node(own, group)


@pytest.fixture
def reader(node: Node) -> Iterator[AnyClient]:
    with node.client() as client:
        open_direct(client, Echo.one())
        until(lambda: len(node.connections()) == 2)  # Those of earlier tests have closed.
        yield client


def record_hops(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    hops, run = list[object](), LoopThread.run

    def recorded(self: LoopThread, work: Any, *arguments: Any, **options: Any) -> Any:
        hops.append(work)
        return run(self, work, *arguments, **options)

    monkeypatch.setattr(LoopThread, "run", recorded)
    return hops


def withhold_replies(monkeypatch: pytest.MonkeyPatch, *held: ClientConnection) -> threading.Event:
    """Let connections of the member answer nothing. Return an event for the first request."""
    asked = threading.Event()

    def ignore(*_: object) -> bool:
        asked.set()
        return False

    for connection in held:
        monkeypatch.setattr(connection, "run", ignore)
        monkeypatch.setattr(connection, "_on_ping", ignore)
    return asked


def on_next_wait(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    """Call ``action`` once, when a caller has sent its query and its reply has arrived."""
    wait = Readability.wait

    def wait_and_act(self: Readability, timeout: float) -> bool:
        monkeypatch.setattr(Readability, "wait", wait)
        is_readable = wait(self, timeout)
        action()
        return is_readable

    monkeypatch.setattr(Readability, "wait", wait_and_act)


@pytest.mark.slow
def test_lone_query_stays_on_its_thread_and_sees_the_last_write(
    reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    total = reader.query(Echo.value()) + 1
    written = reader.execute(Echo.add())
    hops = record_hops(monkeypatch)
    assert reader.query(Echo.value()) == reader.query(Echo.value(), Consistency.WEAK) == total
    assert reader.query_at(Echo.one()).state_position >= written
    assert reader.query(Echo.repeat("large", 200_000)) == "large" * 200_000
    assert not hops
    assert reader.query(Echo.repeat("large" * 1000)) == "large" * 1000
    assert len(hops) == 1


@pytest.mark.parametrize("consistency", Consistency)
def test_lone_query_behind_a_slow_one_is_answered_in_its_turn(
    reader: AnyClient, monkeypatch: pytest.MonkeyPatch, consistency: Consistency
) -> None:
    total, run, had_turn = reader.query(Echo.value()), ClientQueries._query, list[bool]()

    def run_after_slow_query(queries: ClientQueries, *arguments: Any) -> None:
        if not had_turn:
            queries._scheduler.record("another caller", object, 0.1)
        had_turn.append(queries._turn is not None)
        run(queries, *arguments)

    monkeypatch.setattr(ClientQueries, "_query", run_after_slow_query)
    hops = record_hops(monkeypatch)
    assert reader.query(Echo.value(), consistency) == total
    assert had_turn == [False, True]
    assert not hops


def test_later_frames_carry_the_index_of_a_direct_result(node: Node, reader: AnyClient) -> None:
    written = node.group.execute(Echo.add())
    assert reader.query(Echo.one()) == 1
    dispatcher = read(reader, mosaik.Client[Any, Any, Any]._dispatcher)
    assert dispatcher.member.connection is not None
    assert (
        dispatcher.member.seen
        < written
        <= dispatcher.member.make_frame([], dispatcher.member.connection).seen
    )


@pytest.mark.parametrize(("rejects", "expected"), [(True, Missing), (False, GroupError)])
def test_query_that_raises_runs_once_and_keeps_the_connection(
    reader: AnyClient, rejects: bool, expected: type[Exception]
) -> None:
    connection, before = direct_of(reader), next(_runs)
    with pytest.raises(expected):
        reader.query(Echo.fail(rejects))
    assert next(_runs) == before + 2
    assert not connection.link.closed
    assert not connection.lock.locked()


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, TimeoutError])
def test_reply_to_an_interrupted_query_does_not_reach_the_next(
    reader: AnyClient, monkeypatch: pytest.MonkeyPatch, interruption: type[BaseException]
) -> None:
    def interrupt() -> None:
        raise interruption

    link = direct_of(reader).link
    on_next_wait(monkeypatch, interrupt)
    with pytest.raises(interruption):
        reader.query(Echo.repeat("first"))
    assert link.closed
    assert reader.query(Echo.repeat("second")) == "second"
    open_direct(reader, Echo.one())
    assert reader.query(Echo.repeat("third")) == "third"


class TimeLimit(TimeoutError):
    """Is an `OSError` too, which the code for sockets and files catches."""


def is_interrupted_at(step: int, work: Callable[[], object]) -> bool:
    """Raise `TimeLimit` from a signal handler at the start of a function. Return False if there are fewer."""
    steps, raised = count(), list[TimeLimit]()

    def handler(*_: object) -> None:
        raised.append(TimeLimit())
        raise raised[0]

    def on_event(_frame: object, event: str, _argument: object) -> None:
        if event == "call" and next(steps) == step:
            signal.raise_signal(signal.SIGINT)

    previous, caught = signal.signal(signal.SIGINT, handler), list[TimeLimit]()
    gc.disable()  # Python ignores the exceptions of a finalizer.
    try:
        sys.setprofile(on_event)
        work()
    except TimeLimit as error:
        caught.append(error)
    finally:
        sys.setprofile(None)
        gc.enable()
        signal.signal(signal.SIGINT, previous)
    assert caught == raised
    return bool(raised)


@pytest.mark.slow
def test_exception_of_a_signal_handler_reaches_the_caller_from_any_function(
    reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    class NoFiles:
        def open(self, _name: str) -> None:
            raise FileNotFoundError

    files: Any = NoFiles()
    dispatcher = read(reader, mosaik.Client[Any, Any, Any]._dispatcher)
    monkeypatch.setattr(dispatcher.member, "witness", WitnessReader(files))
    step = 0
    while is_interrupted_at(step, lambda: reader.query(Echo.repeat("text"))):
        open_direct(reader, Echo.repeat("other"))
        step += 1
    assert step > 20


def test_reads_of_kv_stay_on_their_thread(
    client: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    kv, value = KV(client), bytes(200_000)
    revisions = [kv.put(f"direct/{number}", value) for number in range(3)]
    open_direct(client, GetRevision())
    hops = record_hops(monkeypatch)
    assert kv.get("direct/1", revision=revisions[0]) is None
    assert kv.get("direct/0") == kv.page("direct/").items[0]
    assert [it.value for it in kv.read(Range.prefix("direct/")).items] == [value] * 3
    assert (kv.count("direct/"), kv.revision()) == (3, revisions[-1])
    assert not hops
    with pytest.raises(KeyValueRejected):
        kv.get("direct/0", revision=revisions[-1] + 1)


def test_query_within_a_signal_handler_gets_its_own_reply(
    reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    inner, link = list[str](), direct_of(reader).link
    on_next_wait(monkeypatch, lambda: inner.append(reader.query(Echo.repeat("inner"))))
    assert reader.query(Echo.repeat("outer")) == "outer"
    assert inner == ["inner"]
    assert not link.closed


def test_threads_get_their_own_replies_over_two_links(node: Node, reader: AnyClient) -> None:
    def ask(number: int) -> int:
        return len(reader.query(Echo.repeat("x", number)))

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(ask, range(300))) == list(range(300))
    assert len(node.connections()) == 2


def test_first_attempt_counts_towards_the_timeout(
    node: Node, reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[float] = []

    def on_enqueue(self: Queues, batch: Any, **_: object) -> None:
        left.append(batch.started + batch.timeout - self._loop.time())

    withhold_replies(monkeypatch, *node.connections())
    monkeypatch.setattr(Queues, "add", on_enqueue)
    with pytest.raises(QueryOffline, match=r"timed out after 0\.05 s"):
        reader.query(Echo.one(), timeout=0.05)
    assert left[0] < 0.01


def test_query_moves_on_when_the_dispatcher_gives_up_a_silent_member(
    node: Node, reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = direct_of(reader).main
    main.max_silence = 1000
    asked = withhold_replies(monkeypatch, *node.connections())
    # Only a waiting call may make the client ping, however long this test takes.
    main._interval, main._pinged_at = 0.01, inf
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(reader.query, Echo.one(), timeout=1000)
        try:
            assert asked.wait(30)
            assert result.result(20) == 1
        finally:
            reader.close()


def test_query_moves_on_when_only_the_direct_connection_is_silent(
    node: Node, reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    direct_of(reader).main.max_silence = 0.01
    withhold_replies(monkeypatch, node.connections()[1])
    assert reader.query(Echo.one()) == 1


def test_new_schema_ends_the_direct_connection_before_a_result_is_decoded(
    node: Node, reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs, link = node.connections()[1], direct_of(reader).link
    frame = replies_codec.encode(Replies(b"", [], spec=MachineSpec(1)))
    read(node.group, lambda _: theirs._lanes.send(frame))
    hops = record_hops(monkeypatch)
    assert reader.query(Echo.one()) == 1
    assert hops
    assert link.closed


def test_revoked_credential_reads_nothing_directly(node: Node) -> None:
    addresses = node.network.addresses

    async def revoke(_: object) -> None:
        async with mosaik.Operator("direct", bootstrap=addresses, key=KEY) as operator:
            await operator.revoke("web")

    with node.client(KEY.issue("web", role="read")) as client:
        open_direct(client, Echo.one())
        node.network.run(revoke)
        with pytest.raises(PermissionDenied, match="is revoked"):
            client.query(Echo.one())


def test_direct_connection_is_not_listed_and_yields_to_other_clients(
    node: Node, reader: AnyClient
) -> None:
    assert node.group.inspect().clients == 1
    with node.client() as second, node.client() as third:
        assert [each.query(Echo.one()) for each in (reader, second, third)] == [1, 1, 1]
        assert node.group.inspect().clients == 3
        until(lambda: len(node.connections()) == 3)


def test_direct_connections_leave_all_links_of_a_shared_identity_to_its_clients(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "MAX_LINKS_PER_PEER", 4)
    secret = SecretKey.generate()
    with Network("direct") as own, join(own, KEY, Echo()) as group, ExitStack() as stack:
        node = Node(own, group)
        clients = [stack.enter_context(node.client(identity=secret))]
        open_direct(clients[0], Echo.one())
        for _ in range(3):
            clients.append(stack.enter_context(node.client(identity=secret)))
            assert {each.query(Echo.one()) for each in clients} == {1}
        assert group.inspect().clients == len(node.connections()) == 4


def test_unused_connection_is_closed(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct, "_PERIOD", 0.1)
    with node.client() as client:
        open_direct(client, Echo.one())
        until(lambda: direct_of(client) is None and len(node.connections()) == 1)


def test_close_ends_a_waiting_query_and_frees_the_socket(
    node: Node, reader: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    socket = direct_of(reader).link._stream.socket
    direct_of(reader).main.max_silence = 1000
    asked = withhold_replies(monkeypatch, node.connections()[1])
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(reader.query, Echo.one())
        assert asked.wait(30)
        reader.close()
        assert isinstance(result.exception(20), GroupTerminated)
    until(lambda: socket.fileno() == -1)


def test_query_on_the_background_thread_is_refused(reader: AnyClient) -> None:
    with pytest.raises(ConfigError, match="mosaik's own event loop"):
        read(reader, lambda _: reader.query(Echo.one()))
