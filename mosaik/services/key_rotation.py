"""The last step of replacing a group's key, for `Group` and for an operator. See `replica.rotation`."""

from mosaik.errors import GroupError
from mosaik.primitives.ids import PeerId
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.operations.changes import current_configuration, remove
from mosaik.services.status.build import is_available, old_key_uses, proven_key


async def finish_key_rotation(running: RunningGroup) -> list[PeerId]:
    """Stop accepting the old group key, and remove the members without the new one. Return their ids.

    Raise `GroupError` if this member has no new key, if the group would lose its quorum, or if something else
    on a member still depends on the old key.
    """
    keys = running.config.keys
    await running.mesh.statuses.probe()  # A slow member may have other uses of the key to report.
    await running.mesh.statuses.refresh()
    new = keys.accepted[0]
    if not new.generation:
        raise GroupError("this member has no new key; start with `mosaik key rotate begin`")
    voters = [PeerId.from_bytes(voter.peer) for voter in current_configuration(running).voters]
    absent = [v for v in voters if proven_key(running, v) != new or not is_available(running, v)]
    if len(voters) - len(absent) <= len(voters) // 2:
        raise GroupError(
            f"retiring the old key would lose the quorum: {len(absent)} of {len(voters)} voters have "
            f"not proved the new key or cannot write ({', '.join(v.short for v in absent)}). Give "
            'it to those that are yours; if the others are not, see "A key has leaked" in the runbook'
        )
    if keys.floor < new.generation:
        _require_no_other_use(running)
    keys.retire_before(new.generation)
    if failure := await running.retired_keys.save():
        raise failure
    await running.mesh.statuses.refresh()  # A peer that replies has received the floor.
    removed: list[PeerId] = []
    while unproven := [
        PeerId.from_bytes(member.replica.peer)
        for member in current_configuration(running).members
        if proven_key(running, member.replica.peer) != new and member.replica.peer not in removed
    ]:
        removed.append(unproven[0])
        try:
            await remove(running, unproven[0])
        except GroupError:  # The leader may have removed the member by itself.
            if current_configuration(running).of_peer(unproven[0]) is not None:
                raise
    return removed


def _require_no_other_use(running: RunningGroup) -> None:
    uses = {running.node.peer: old_key_uses(running)}
    for bond in running.bonds:
        reply = running.mesh.statuses.recent(bond.remote)
        # A thief of the old key must not be able to hold up the rotation.
        if reply and proven_key(running, bond.remote) == running.config.keys.accepted[0]:
            uses[bond.remote] = reply.old_key_uses
    if left := [f"{', '.join(names)} on {peer.short}" for peer, names in uses.items() if names]:
        raise GroupError(
            f"the old key would still open {'; '.join(left)}. Give each of them the new key or close "
            "it, finish the rotation of each collection, and then repeat this"
        )
