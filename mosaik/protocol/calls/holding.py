"""Constants for commands that wait until the log has recorded the default value of a field they omit.

`mosaik.replica.apply.versions.defaults` explains the wait. The constants are not in that module, because a
client needs them and must not load the consensus core.
"""

from typing import Final

#: Why a command waits for the leader, and why that of a client with a credential is held.
AWAITS_LEADER: Final = "the leader has yet to record a new default"
NEEDS_MEMBER: Final = (
    "it relies on a new default, which a client with a credential cannot have recorded. Deploy the "
    "client's code on a member that the client can reach"
)
