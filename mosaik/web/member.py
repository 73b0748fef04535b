"""`Member`, which gives an ASGI application access to its group, as an embedded member or as a client."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Final, Generic, TypeVar

from mosaik._util.secret_file import holds_credential
from mosaik.client import Client
from mosaik.client.parent_node import has_parent_node, is_restricting
from mosaik.config import PATH_VARIABLE, names_credential, read_config
from mosaik.errors import ConfigError
from mosaik.groups import Group
from mosaik.network import Network
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.web.handle import GroupHandle

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")

_DEFAULT_FILE: Final = "mosaik.toml"


class Member(Generic[C, Q, R]):
    """Gives an application the configured `[group]`: `FastAPI(lifespan=member.lifespan)`.

    If `key_file` holds a credential, it connects as a client with that credential. Under
    `mosaik node -- COMMAND`, it connects to that node. Otherwise it runs a member in this process.
    Creating it reads no file, so a test can import the application without a configuration.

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

    @property
    def group(self) -> GroupHandle[C, Q, R]:
        """The group handle for the application's request handlers.

        A test may assign the handle of a `mosaik.testing.MemoryGroup`.

        Raises:
            ConfigError: The lifespan has not started, and no group was assigned.
        """
        if self._group is None:
            raise ConfigError(
                "the member has not started; pass lifespan=member.lifespan to the application. In a "
                "test, write `async with MemoryGroup(YourMachine) as member.group`"
            )
        return self._group

    @group.setter
    def group(self, group: GroupHandle[C, Q, R]) -> None:
        self._group = group

    @asynccontextmanager
    async def lifespan(self, _app: object = None, /) -> AsyncGenerator[None]:
        """Start the embedded node or the client, and stop it when the application shuts down.

        It does not wait for a leader, because each command and query does that itself. If a test has assigned
        an open group to `group`, it starts no node and reads no file.

        The errors are those of `Network.start` and `Network.join`, or of `Client.from_config`. It raises
        `ConfigError` if the assigned group belongs to another event loop.
        """
        if _is_in_use(self._group):
            yield
            return
        path = self._find_file()
        if has_parent_node() or _has_credential(path):
            client: Client[C, Q, R] = Client.from_config(path, machine=self._machine())
            self._group = client
            try:
                yield
            finally:
                self._group = None
                await client.close()
            return
        async with (
            Network.from_config(path or _DEFAULT_FILE) as network,
            network.join(machine=self._machine()) as self._group,
        ):
            yield

    def _find_file(self) -> str | os.PathLike[str] | None:
        """Return the path of the configuration file to read, or None.

        With None, the settings come from the `mosaik node` that started this process, or from environment
        variables alone.
        """
        named = os.environ.get(PATH_VARIABLE)
        default = _DEFAULT_FILE if os.path.isfile(_DEFAULT_FILE) else None
        if not has_parent_node():
            return self._config or named or default
        if self._config:
            return self._config if is_restricting(self._config) else None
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
        "member.group is no Group of the application's event loop, as under TestClient. In an async "
        "test, write `async with MemoryGroup(YourMachine) as member.group`, and send the requests "
        "with httpx.AsyncClient(transport=httpx.ASGITransport(app))"
    )
