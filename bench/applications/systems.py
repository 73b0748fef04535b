"""The compared systems, and what each needs before the application processes start."""

import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final, NamedTuple

from bench.applications.bank import PROCESSES
from bench.applications.standbys import start_servers
from bench.commits import install, wrapper_of
from bench.groups.on_etcd import Etcd
from bench.groups.relay import direct_routes
from bench.processes import NotRun
from mosaik import GroupKey
from mosaik.testing import free_ports


class Deployment(NamedTuple):
    """The versions or settings in use, the options of ``connect``, and the servers' process ids.

    ``prefixes`` has the start of the command line of each application process.
    """

    description: str
    options: Mapping[str, object]
    pids: Sequence[int] = ()
    prefixes: Sequence[Sequence[str]] = ((),) * PROCESSES


class System(NamedTuple):
    """A system's title, the module of this package that has its bank, and how to deploy it.

    Only a system with ``has_synchronous_client`` runs the synchronous workloads.
    """

    title: str
    module: str
    deploy: Callable[[AsyncExitStack, Path], Awaitable[Deployment]]
    guarantees: str
    has_synchronous_client: bool = False

    @property
    def is_mosaik(self) -> bool:
        """Whether this is one of mosaik's configurations."""
        return self.module.startswith("on_mosaik")


def _installed(package: str) -> str:
    try:
        return f"{package} {version(package)}"
    except PackageNotFoundError:
        raise NotRun(f"{package} is not installed (pip install {package})") from None


def _addresses() -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(PROCESSES)]


def _members(directory: Path) -> dict[str, object]:
    return {"directory": str(directory), "addresses": _addresses()}


def _describe(consensus: Mapping[str, float]) -> str:
    settings = [f"`{name}={value}`" for name, value in consensus.items()]
    return ", ".join(["SQLite", "TLS", *settings])


async def _mosaik(_: AsyncExitStack, directory: Path, **consensus: float) -> Deployment:
    GroupKey.generate().write_file(directory / "group.key")
    return Deployment(_describe(consensus), {**_members(directory), **consensus})


_NODE_CONFIG: Final = """
network = {{ name = "bank", bootstrap = {addresses} }}
storage = {{ url = "sqlite" }}
group = {{ key_file = "group.key", machine = "bench.applications.on_mosaik:Ledger" }}

[consensus]
bootstrap_expect = {members}
bootstrap_delay = 0.2
"""


async def _mosaik_node(_: AsyncExitStack, directory: Path, **consensus: float) -> Deployment:
    GroupKey.generate().write_file(directory / "group.key")
    addresses = _addresses()
    config = directory / "mosaik.toml"
    settings = "".join(f"{name} = {value}\n" for name, value in consensus.items())
    config.write_text(_NODE_CONFIG.format(addresses=addresses, members=PROCESSES) + settings)

    def prefix(number: int) -> list[str]:
        own = [f"--data-dir={directory / str(number)}", f"--listen={addresses[number]}"]
        return [sys.executable, "-m", "mosaik", "node", f"--config={config}", *own, "--"]

    return Deployment(_describe(consensus), {}, prefixes=[*map(prefix, range(PROCESSES))])


def add_commit(name: str, commit: str) -> str:
    """Add one of mosaik's `SYSTEMS` again with the code of an earlier commit, and return the new name."""
    system = SYSTEMS[name]

    async def deploy(stack: AsyncExitStack, directory: Path) -> Deployment:
        wrapper = wrapper_of(install(directory, commit))
        own = await system.deploy(stack, directory)
        return own._replace(prefixes=[[*wrapper, *each] for each in own.prefixes])

    earlier = f"{name}-{commit}"
    SYSTEMS[earlier] = system._replace(title=f"{system.title} at {commit}", deploy=deploy)
    return earlier


async def _etcd(stack: AsyncExitStack, directory: Path) -> Deployment:
    client = _installed("aetcd")
    etcd = Etcd()
    stack.push_async_callback(etcd.stop)
    await etcd.start(directory, direct_routes())
    leader = etcd.addresses[await etcd.leader()]
    return Deployment(f"{etcd.name}, {client}, no TLS", {"leader": leader}, etcd.pids)


async def _pysyncobj(_: AsyncExitStack, directory: Path) -> Deployment:
    return Deployment(f"{_installed('pysyncobj')}, no TLS", _members(directory))


async def _postgres(stack: AsyncExitStack, directory: Path) -> Deployment:
    client = f"{_installed('asyncpg')}, {_installed('psycopg')}"
    servers = start_servers(stack.enter_context(ExitStack()), directory)
    description = f"PostgreSQL {servers.version}, {client}, no TLS"
    return Deployment(description, {"url": servers.url}, servers.pids)


_DURABLE: Final = "An acknowledged write is synced to two of three copies."
_WITH_LEASES: Final = (
    f"{_DURABLE} Failover is automatic, and waits out a lease. Reads assume similar clock rates."
)
SYSTEMS: Final = {
    "mosaik-node": System(
        "mosaik node",
        "on_mosaik_node",
        _mosaik_node,
        f"{_DURABLE} Failover is automatic.",
        has_synchronous_client=True,
    ),
    "mosaik-node-leases": System(
        "mosaik node with leases",
        "on_mosaik_node",
        partial(_mosaik_node, read_lease=0.1),
        _WITH_LEASES,
        has_synchronous_client=True,
    ),
    "mosaik": System("mosaik", "on_mosaik", _mosaik, f"{_DURABLE} Failover is automatic."),
    "mosaik-leases": System(
        "mosaik with leases", "on_mosaik", partial(_mosaik, read_lease=0.1), _WITH_LEASES
    ),
    "postgres": System(
        "PostgreSQL",
        "on_postgres",
        _postgres,
        f"{_DURABLE} Failover needs another tool.",
        has_synchronous_client=True,
    ),
    "etcd": System("etcd", "on_etcd", _etcd, f"{_DURABLE} Failover is automatic."),
    "pysyncobj": System(
        "PySyncObj",
        "on_pysyncobj",
        _pysyncobj,
        "Writes are not synced, so a power loss can lose acknowledged ones. Failover is automatic.",
    ),
}
