"""`Member`, which gives an ASGI application access to its group, as an embedded member or as a client."""

import asyncio
import os
import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager

from mosaik._util.secret_file import holds_credential
from mosaik.client import Client
from mosaik.client.parent_node import has_parent_node, is_restricting
from mosaik.config import (
    DEFAULT_FILE,
    PATH_VARIABLE,
    names_credential,
    read_config,
    refuse_development_data,
)
from mosaik.errors import ConfigError
from mosaik.groups import Group
from mosaik.network import Network
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.web.handle import GroupHandle


class Member[C, Q, R]:
    """Gives an application the configured `[group]`: `FastAPI(lifespan=member.lifespan)`.

    If `key_file` holds a credential, it connects as a client with that credential. Under
    `mosaik node -- COMMAND`, it connects to that node. Otherwise it runs a member in this process.
    Creating it reads no file, so a test can import the application without a configuration.
    Under pytest it does not start with the application's configuration; see `override`. A server that
    a test starts as a process needs the test's own `MOSAIK_CONFIG` or `MOSAIK_NETWORK__DATA_DIR`.

    Args:
        machine: The machine's class, or a function that returns a new machine.
        config: The TOML file. Defaults to the one that `MOSAIK_CONFIG` names, or else `./mosaik.toml`.
            Under `mosaik node`, the settings of that node apply instead, unless the file names a credential.

    Raises:
        ConfigError: `machine` is an instance.
    """

    def __init__(
        self,
        machine: Callable[[], StateMachine[C, Q, R]],
        config: str | os.PathLike[str] | None = None,
    ) -> None:
        if not callable(machine):
            raise ConfigError(
                f"each start needs a new machine; write Member({type(machine).__name__})"
            )
        self._machine = machine
        self._config = config
        self._group: GroupHandle[C, Q, R] | None = None
        self._override: (
            AbstractAsyncContextManager[Group[C, Q, R]] | str | os.PathLike[str] | None
        ) = None

    @property
    def group(self) -> GroupHandle[C, Q, R]:
        """The group handle for the application's request handlers.

        A test may assign the handle of a `mosaik.testing.MemoryGroup`, and can then call that group too. It
        must send its requests through `httpx.ASGITransport`, because `TestClient` has another event loop.

        Raises:
            ConfigError: The lifespan has not started, and no group was assigned.
        """
        if self._group is None:
            raise ConfigError(
                "the member has not started; pass lifespan=member.lifespan to the application. In a "
                "test, write `with member.override(MemoryGroup(YourMachine)), TestClient(app)`, or "
                "`async with MemoryGroup(YourMachine) as member.group`"
            )
        return self._group

    @group.setter
    def group(self, group: GroupHandle[C, Q, R]) -> None:
        self._group = group

    @contextmanager
    def override(
        self, source: AbstractAsyncContextManager[Group[C, Q, R]] | str | os.PathLike[str], /
    ) -> Generator[None]:
        """Choose the group of a test: `with member.override(MemoryGroup(Shop)), TestClient(app) as http:`.

        The choice applies to each lifespan that starts inside the block.

        Args:
            source: A `mosaik.testing.MemoryGroup`, which the lifespan enters on the application's event
                loop. Or a TOML file to use in place of `config`, whose data the test then really changes.
                `MOSAIK_` variables still override the file's settings.

        Raises:
            ConfigError: `source` is neither, or is a group that has been opened already.
        """
        _check_source(source)
        previous, self._override = self._override, source
        try:
            yield
        finally:
            self._override = previous

    @asynccontextmanager
    async def lifespan(self, _app: object = None, /) -> AsyncGenerator[None]:
        """Start the embedded node or the client, and stop it when the application shuts down.

        It does not wait for a leader, because each command and query does that itself. If a test has assigned
        an open group to `group`, it starts no node and reads no file.

        The errors are those of `Network.from_config`, `start` and `join`, or of `Client.from_config`. It
        raises `ConfigError` if the assigned group belongs to another event loop, or if a test under pytest
        has neither assigned a group nor called `override`.
        """
        if _is_in_use(self._group):
            yield
            return
        if isinstance(self._override, AbstractAsyncContextManager):
            async with self._override as self._group:
                yield
            return
        if self._override is None and _is_under_pytest() and not has_parent_node():
            raise ConfigError(
                "under pytest, the member does not start with the application's configuration, "
                "because the test would write into its data. For a new group in memory, write "
                "`with member.override(MemoryGroup(YourMachine)), TestClient(app)`. For a real "
                'node, name its file: `with member.override("test.toml"), TestClient(app)`'
            )
        path = _find_file(self._override or self._config)
        if path and self._override is None and not has_parent_node():
            refuse_development_data(path)
        if has_parent_node() or _has_credential(path):
            client: Client[C, Q, R] = Client.from_config(path, machine=self._machine())
            self._group = client
            try:
                yield
            finally:
                self._group = None
                await client.close()
            return
        network = Network.from_config(path or DEFAULT_FILE)
        # A test's data need not last.
        network._needs_lasting_log = self._override is None  # pyright: ignore[reportPrivateUsage]
        async with network, network.join(machine=self._machine()) as self._group:
            yield


def _check_source(source: object) -> None:
    name = "an empty path" if source == "" else type(source).__name__
    if (
        source == ""
        or isinstance(source, Group)
        or not isinstance(source, AbstractAsyncContextManager | str | os.PathLike)
    ):
        raise ConfigError(
            "member.override takes MemoryGroup(YourMachine), without entering it, or the path of "
            f"a configuration file, but got {name}"
        )


def _is_under_pytest() -> bool:
    # pytest before 8.2 sets only the second variable.
    return "pytest" in sys.modules and not os.environ.keys().isdisjoint(
        ("PYTEST_VERSION", "PYTEST_CURRENT_TEST")
    )


def _find_file(config: str | os.PathLike[str] | None) -> str | os.PathLike[str] | None:
    """Return the path of the configuration file to read, or None.

    With None, the settings come from the `mosaik node` that started this process, or from environment
    variables alone.
    """
    named = os.environ.get(PATH_VARIABLE)
    default = DEFAULT_FILE if os.path.isfile(DEFAULT_FILE) else None
    if not has_parent_node():
        return config or named or default
    if config:
        return config if is_restricting(config) else None
    if default and not named and is_restricting(default) and names_credential(default):
        return default
    return None


def _has_credential(path: str | os.PathLike[str] | None) -> bool:
    key_file = read_config(path).group.key_file
    return key_file is not None and bool(holds_credential(key_file))


def _is_in_use(group: object) -> bool:
    """Return True if ``group`` is an open `Group` on the running event loop, False if None or closed.

    Raise `ConfigError` for anything else, because the request handlers on this loop could not call it.
    """
    if group is None or (isinstance(group, Group) and not group._open):  # pyright: ignore[reportPrivateUsage]
        return False
    if isinstance(group, Group) and group._loop is asyncio.get_running_loop():  # pyright: ignore[reportPrivateUsage]
        return True
    raise ConfigError(
        "member.group is no Group of the application's event loop, as under TestClient. Write "
        "`with member.override(MemoryGroup(YourMachine)), TestClient(app)`. In an async test, you "
        "may instead send the requests with httpx.AsyncClient(transport=httpx.ASGITransport(app))"
    )
