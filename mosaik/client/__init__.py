"""`Client`: commands and queries for a group, from a process that holds no replica.

`client` is the public class. It passes each call to the `dispatcher`, which sends it and retries it.
The `router` chooses the member to use, and `connection` is the link to one member. `settings` reads
the configuration. The members' side is `mosaik.groups.clients`.
"""

from mosaik.client.client import Client

__all__ = ["Client"]
