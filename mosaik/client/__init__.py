"""Access to a group from a process that holds no replica.

`Client` sends commands and queries. It passes each call to `dispatch/`, which sends it and retries
it, and the `router` chooses the member to use. `direct` lets a blocking caller send a single query from its
own thread. `operator` holds `Operator`, which administers a group.

`Client` and `Operator` both check their arguments in `settings`, find a member with `search`, and
authenticate it in `handshake`. The members' side is `mosaik.services.server`.

Neither loads the replica, consensus or storage. `Client` is imported on first use, because an operator does
not need the schemas and codecs of a state machine either.
"""

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily

if TYPE_CHECKING:
    from mosaik.client.client import Client

__all__ = ["Client"]

if not TYPE_CHECKING:  # Type checkers must report an unknown name.

    def __getattr__(name: str) -> Any:
        return import_lazily(__name__, {"Client": "mosaik.client.client"}, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
