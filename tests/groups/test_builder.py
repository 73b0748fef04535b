"""The group builder: its checks at run time, and its types.

The builder is the subject, so these tests call it directly.
"""

import subprocess
import sys
from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any

import msgspec
import pytest
import pytest_asyncio

from mosaik.errors import CodecError, ConfigError, GroupTerminated
from mosaik.groups import ConsensusConfig, Group, Groups
from mosaik.machines import ApplyContext, Counter, NoOp, StateMachine
from mosaik.primitives.ids import Digest
from mosaik.replica.log.storage_choice import StorageChoice
from mosaik.storage import Description
from mosaik.tickets import Expiration, Hs256, Jwt
from tests.support.fakes import FAST, KEY, FakeNode, FakeStore
from tests.support.members import Members


@pytest_asyncio.fixture
async def node(members: Members) -> FakeNode:
    return await members.world.node()


async def test_builder_accepts_consensus_config_at_any_stage(node: FakeNode) -> None:
    one = (
        node.groups.with_key(KEY)
        .with_consensus_config(FAST)
        .with_state_machine(Counter())
        .with_log_storage(FakeStore())
        .join()
    )
    async with one:
        config = FAST.deprioritize_leadership()
        two = node.groups.with_key(KEY).with_state_machine(Counter()).with_consensus_config(config)
        assert one.config.consensus == FAST
        assert two._config(Counter()).group_id == one.id


async def test_join_without_machine_uses_noop(node: FakeNode) -> None:
    async with node.groups.with_key(KEY).with_consensus_config(FAST).join() as group:
        await group.when().online()
        assert (await group.execute(None)).result is None
        assert group.config.components["machine"] == NoOp().signature().hex()


async def test_misplaced_step_raises_error_with_hint(node: FakeNode) -> None:
    keyed: Any = node.groups.with_key(KEY)
    machined: Any = node.groups.with_key(KEY).with_state_machine(Counter())
    stored: Any = node.groups.with_key(KEY).with_state_machine(Counter()).with_log_storage("memory")
    with pytest.raises(ConfigError, match="call with_state_machine"):
        keyed.with_log_storage("memory")
    with pytest.raises(ConfigError, match="already has a key"):
        keyed.with_key(KEY)
    with pytest.raises(ConfigError, match="already has a state machine"):
        machined.with_state_machine(Counter())
    with pytest.raises(ConfigError, match="already has a storage") as error:
        stored.with_log_storage("memory")
    assert isinstance(error.value, AttributeError)
    assert not hasattr(keyed, "with_log_storage")
    with pytest.raises(AttributeError, match="no attribute"):
        keyed.with_something()


async def test_step_refuses_argument_of_wrong_type(node: FakeNode) -> None:
    groups: Any = node.groups
    with pytest.raises(ConfigError, match="GroupKey"):
        groups.with_key("a word")
    stage: Any = node.groups.with_key(KEY)
    with pytest.raises(ConfigError, match="StateMachine"):
        stage.with_state_machine(Counter)
    with pytest.raises(ConfigError, match="ConsensusConfig"):
        stage.with_consensus_config({"max_voters": 3})
    for wrong in ("a ticket", None, Jwt, Hs256.random()):  # `Jwt` is a class.
        with pytest.raises(ConfigError, match=r"class_, signature and validate\(\)"):
            stage.require_ticket(wrong)


@pytest.mark.parametrize("method", ["apply", "apply_batch", "query", "reset"])
async def test_machine_with_async_method_is_refused(node: FakeNode, method: str) -> None:
    """Its commands would be acknowledged but never applied."""

    async def never(*_: object) -> None: ...

    machine = type("Slow", (Counter,), {method: never})()
    with pytest.raises(ConfigError, match=rf"Slow\.{method}\(\) is 'async def'.*write 'def'"):
        node.groups.with_key(KEY).with_state_machine(machine)


async def test_machine_with_async_generator_as_snapshot_is_refused(node: FakeNode) -> None:
    async def snapshot(_: object) -> Any:
        yield b""

    machine = type("Slow", (Counter,), {"snapshot": snapshot})()
    with pytest.raises(ConfigError, match=r"Slow\.snapshot\(\) is 'async def'"):
        node.groups.with_key(KEY).with_state_machine(machine)


@pytest.mark.parametrize("missing", ["snapshot", "restore"])
async def test_machine_with_only_one_of_snapshot_and_restore_is_refused(
    node: FakeNode, missing: str
) -> None:
    machine = type("Half", (Counter,), {missing: getattr(StateMachine, missing)})()
    with pytest.raises(ConfigError, match=rf"Half implements \w+\(\) but not {missing}\(\)"):
        node.groups.with_key(KEY).with_state_machine(machine)


async def test_join_refuses_signature_that_is_not_digest(node: FakeNode) -> None:
    class Named(Counter):
        def signature(self) -> Any:
            return "mine 1"

    class Lenient:
        class_ = Digest("mine")
        signature = "lenient 1"

        def validate(self, *_: object) -> Expiration:
            return Expiration.never()

    with pytest.raises(ConfigError, match=r"machine's signature\(\) .* Digest\(.*, not 'mine 1'"):
        node.groups.with_key(KEY).with_state_machine(Named()).join()
    lenient: Any = Lenient()
    with pytest.raises(ConfigError, match=r"Lenient's signature .* Digest\(.*, not 'lenient 1'"):
        node.groups.with_key(KEY).require_ticket(lenient).join()


async def test_require_ticket_accumulates_validators_in_order(node: FakeNode) -> None:
    key = Hs256.random()
    first, second = Jwt.with_key(key).allow_issuer("a"), Jwt.with_key(key).allow_issuer("b")
    stage = node.groups.with_key(KEY).require_ticket(first).with_state_machine(Counter())
    config = stage.require_ticket(second)._config(Counter())
    other = (
        node.groups.with_key(KEY).require_ticket(second).require_ticket(first)._config(Counter())
    )
    assert config.auth == (first, second)
    assert config.group_id != other.group_id, "their order matters"
    assert config.components["ticket.0"] == first.signature.hex()


async def test_builder_step_leaves_its_stage_unchanged(node: FakeNode) -> None:
    validator = Jwt.with_key(Hs256.random())
    keyed = node.groups.with_key(KEY)
    machined = keyed.with_state_machine(Counter())
    for base in (keyed, machined, machined.with_log_storage("memory")):
        before = base._config(Counter())
        guarded = base.require_ticket(validator)
        tuned = base.with_consensus_config(FAST)
        assert type(guarded) is type(tuned) is type(base)
        assert base._config(Counter()).group_id == before.group_id
        assert guarded._config(Counter()).auth == (validator,)
        assert guarded._config(Counter()).consensus == before.consensus
        assert tuned._config(Counter()).auth == ()
        assert tuned._config(Counter()).consensus == FAST


async def test_join_refuses_command_type_that_does_not_round_trip(node: FakeNode) -> None:
    lossy = type("Lossy", (Counter,), {"command_type": dict[str, Sequence[int]]})()
    with pytest.raises(CodecError, match=r"command type of Lossy: at \[value\]: a Sequence"):
        node.groups.with_key(KEY).with_state_machine(lossy).join()


async def test_join_refuses_unencodable_command_type(node: FakeNode) -> None:
    class Odd(Counter):
        @property
        def command_type(self) -> Any:
            return list[Counter] | dict[str, Counter] | tuple[object, ...] | set[int]

    with pytest.raises(CodecError, match="command type of Odd"):
        node.groups.with_key(KEY).with_state_machine(Odd()).join()


class Tree(msgspec.Struct):
    """A recursive type with a field that cannot be encoded."""

    share: Fraction
    branches: list[Tree] = []


@pytest.mark.parametrize("what", ["command", "query", "result"])
async def test_join_refuses_nested_unencodable_field(node: FakeNode, what: str) -> None:
    """The error must come at the join, not at the first command."""

    class Odd(Counter):
        pass

    setattr(Odd, f"{what}_type", dict[str, tuple[Tree, ...]])
    with pytest.raises(
        CodecError,
        match=rf"the {what} type of Odd: at \S+\.share: fractions\.Fraction .* the text, number",
    ):
        node.groups.with_key(KEY).with_state_machine(Odd()).join()


PROGRAM = """
from mosaik.groups import Groups, GroupKey
from mosaik.machines import Counter, NoOp
from mosaik.storage import Storage

def f(groups: Groups, key: GroupKey, numbers: Storage[None]) -> None:
    {lines}
"""

GOOD = [
    "groups.with_key(key).with_state_machine(Counter()).with_log_storage('lmdb').join()",
    "groups.with_key(key).join()",
    "groups.with_key(key).with_state_machine(NoOp()).with_log_storage(numbers).join()",
    "groups.with_key(key).with_state_machine(Counter()).join().execute(Counter.Increment(1))",
]
BAD = [
    "groups.with_key(key).with_log_storage('lmdb')",
    "groups.with_key(key).with_state_machine(Counter()).with_state_machine(Counter())",
    "groups.with_key(key).with_state_machine(Counter()).with_log_storage(numbers)",
    "groups.with_key(key).with_state_machine(Counter()).join().execute('a word')",
    "groups.join()",
]


@pytest.mark.slow
def test_type_checker_accepts_only_valid_builder_chains(tmp_path: Path) -> None:
    pytest.importorskip("mypy")
    program = PROGRAM.format(lines="\n    ".join([*GOOD, *BAD]))
    path = tmp_path / "chains.py"
    path.write_text(program)
    # With the project's strict settings, mypy finds the library in the cache of `make check`.
    command = [sys.executable, "-m", "mypy", str(path)]
    root = Path(__file__).parents[2]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    lines = enumerate(program.splitlines(), 1)
    wrong = [line.strip() for number, line in lines if f"chains.py:{number}: error" in done.stdout]
    assert wrong == BAD, done.stdout


class Echo(StateMachine[int, None, int]):
    """A machine that returns its command. Only its types matter."""

    @property
    def command_type(self) -> Any:
        return int

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return int

    def signature(self) -> Digest:
        return Digest("echo")

    def apply(self, command: int, context: ApplyContext) -> int:
        return command

    def query(self, query: None) -> int:
        return 0

    def reset(self) -> None:
        """Do nothing: there is no state."""


async def test_handle_is_typed_by_its_machine(node: FakeNode) -> None:
    groups: Groups = node.groups
    config: ConsensusConfig = FAST
    async with (
        groups.with_key(KEY).with_state_machine(Echo()).with_consensus_config(config).join() as g
    ):
        await g.when().online()
        result: int = (await g.execute(3)).result
        assert result == 3


async def test_with_log_storage_refuses_path_and_empty_name(node: FakeNode) -> None:
    stage: Any = node.groups.with_key(KEY).with_state_machine(Counter())
    with pytest.raises(ConfigError, match=r"takes a backend.s name, a URL, or a store such as"):
        stage.with_log_storage(Path("/var/lib/raft.db"))
    with pytest.raises(ConfigError, match="empty name"):
        stage.with_log_storage("")


class VolatileStore(FakeStore):
    """A store that is volatile but does not have a memory URL."""

    def describe(self) -> Description:
        return msgspec.structs.replace(super().describe(), url="sketchy://store")


async def test_volatile_store_is_refused_without_allow_volatile(node: FakeNode) -> None:
    """A node that wrongly counts as durable could vote twice after a crash."""

    def joined(**options: bool) -> Group[Any, Any, Any]:
        stage = node.groups.with_key(KEY).with_state_machine(Counter())
        store = VolatileStore(durable=False)
        return stage.with_log_storage(store, **options).with_consensus_config(FAST).join()

    async with joined() as refused:
        with pytest.raises(GroupTerminated, match="allow_volatile=True") as ended:
            await refused.when().online()
        assert isinstance(ended.value.__cause__, ConfigError)
    async with joined(allow_volatile=True) as group:
        await group.when().online()
        assert (await group.execute(Counter.Increment(1))).result == 1


async def test_durable_store_is_refused_without_durable_identity(
    node: FakeNode,
) -> None:
    node.durable = False
    stage = node.groups.with_key(KEY).with_state_machine(Counter())
    async with stage.with_log_storage(FakeStore()).with_consensus_config(FAST).join() as refused:
        with pytest.raises(GroupTerminated, match="could not reopen its own log") as ended:
            await refused.when().online()
        assert isinstance(ended.value.__cause__, ConfigError)


def test_storage_choice_repr_hides_user_and_password() -> None:
    chosen = StorageChoice("postgresql://bob:hunter2@db/app")
    assert repr(chosen) == "postgresql://***@db/app"
    assert "hunter2" not in repr(StorageChoice("postgresql:/bob:hunter2@db"))
