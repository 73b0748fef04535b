"""`Client`, the other end of a connection, and the pace at which strangers are read."""

import asyncio
import ssl
from dataclasses import dataclass
from time import thread_time
from typing import Any, Final

from mosaik._util.pacing import Budget
from mosaik.groups.clients.admission import Pass

#: The bytes that are read from a stranger in one turn.
_TURN_BYTES: Final = 1024
#: The most seconds that a turn is charged. If it has waited for its socket, its time includes others' work.
_MAX_CHARGE: Final = 0.05
#: The seconds of decryption that a stranger's connection gets even when the budget is used up.
_DECRYPTION_ALLOWANCE: Final = 0.005
#: The budget's delay in seconds at which that ends too, or many connections could add up their allowances.
_MAX_DELAY: Final = 10.0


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


def meter_strangers(context: ssl.SSLContext, budget: Budget) -> None:
    """Charge the TLS records of strangers. Set ``client`` on each `SSLObject`.

    Records may hold little or no data, so slow reading does not pace them. A costly connection is dropped.
    """

    class Metered(ssl.SSLObject):
        client = Client(is_remote=True)
        _spent = 0.0

        def read(self, len: int = 1024, buffer: Any = None) -> bytes:
            if not self.client.is_stranger:
                return super().read(len, buffer)
            if budget.delay() > (0 if self._spent > _DECRYPTION_ALLOWANCE else _MAX_DELAY):
                raise ssl.SSLError(ssl.SSL_ERROR_SSL, "clients without a login send too much")
            began = thread_time()
            try:
                return super().read(len, buffer)
            finally:
                # As much again goes to the loop and to this code.
                spent = 2 * (thread_time() - began)
                self._spent += spent
                budget.charge(spent)

    context.sslobject_class = type("Metered", (Metered, context.sslobject_class), {})


class PacedReader(asyncio.StreamReader):
    """A client's input. Strangers take ``turns``, and parsing their bytes is charged to ``budget``."""

    def __init__(self, limit: int, client: Client, budget: Budget, turns: asyncio.Lock) -> None:
        super().__init__(limit)
        self._client = client
        self._budget = budget
        self._turns = turns
        self._turn_began: float | None = None

    def end_turn(self) -> None:
        """Charge the time since the last read. Call it also when the connection ends."""
        if self._turn_began is not None:
            self._budget.charge(min(thread_time() - self._turn_began, _MAX_CHARGE))
            self._turn_began = None

    async def read(self, n: int = -1) -> bytes:
        self.end_turn()
        if not self._client.is_stranger:
            return await super().read(n)
        data = await super().read(_TURN_BYTES)
        if data and self._client.is_stranger:
            async with self._turns:
                await asyncio.sleep(self._budget.delay())
            self._turn_began = thread_time()
        return data
