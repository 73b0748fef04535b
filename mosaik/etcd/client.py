"""`Client`, the other end of a connection, and the pace at which strangers are read."""

import asyncio
from dataclasses import dataclass
from time import thread_time
from typing import Final

from mosaik._util.pacing import Budget
from mosaik.groups.clients.admission import Pass

#: The bytes that are read from a stranger in one turn.
_TURN_BYTES: Final = 1024
#: The most seconds that a turn is charged. If it has waited for its socket, its time includes others' work.
_MAX_CHARGE: Final = 0.05


@dataclass(eq=False, slots=True)
class Client:
    """What is known about the other end of a connection.

    Attributes:
        is_remote: The port has TLS, so reaching it gives no rights.
        name: The common name in its certificate, or None without one.
        login: Its latest login, while that is valid. It gives no rights: each call has its own token.
    """

    is_remote: bool
    name: str | None = None
    login: Pass | None = None

    @property
    def needs_password(self) -> bool:
        return self.is_remote and self.name is None

    @property
    def is_stranger(self) -> bool:
        return self.is_remote and self.name is None and self.login is None


class PacedReader(asyncio.StreamReader):
    """A client's input. Strangers take ``turns``, and parsing their bytes is charged to ``budget``."""

    def __init__(self, limit: int, client: Client, budget: Budget, turns: asyncio.Lock) -> None:
        super().__init__(limit)
        self._client = client
        self._budget = budget
        self._turns = turns
        self._turn_began: float | None = None

    async def read(self, n: int = -1) -> bytes:
        if self._turn_began is not None:
            self._budget.charge(min(thread_time() - self._turn_began, _MAX_CHARGE))
            self._turn_began = None
        if not self._client.is_stranger:
            return await super().read(n)
        data = await super().read(_TURN_BYTES)
        if data and self._client.is_stranger:
            async with self._turns:
                await asyncio.sleep(self._budget.delay())
            self._turn_began = thread_time()
        return data
