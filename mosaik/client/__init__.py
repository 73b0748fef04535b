"""Access to a group from a process that holds no replica.

`Client` sends commands and queries. It passes each call to the `dispatcher`, which sends it and retries
it, and the `router` chooses the member to use. `direct` lets a blocking caller send a single query from its
own thread. `operator` holds `Operator`, which administers a group. It is not imported here, because it
loads consensus and storage, which a client does not need.

`Client` and `Operator` both check their arguments in `settings`, find a member with `search`, and
authenticate it in `connection`. The members' side is `mosaik.services.server`.
"""

from mosaik.client.client import Client

__all__ = ["Client"]
