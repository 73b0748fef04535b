"""Answers etcd's MemberList and Status calls, and the health probe.

A member publishes the URLs of its etcd port in its peer entry, the signed description that nodes exchange.
The URLs travel as tickets, which normally prove that a node may join. No validator accepts their class of
ticket, so they grant nothing.
"""

from typing import Final

from mosaik.etcd.call import Rpc
from mosaik.etcd.encoding import Fields
from mosaik.etcd.messages import ETCD_VERSION, Message
from mosaik.etcd.store import Store, member_id
from mosaik.machines.key_value import GetRevision, GetUsage
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.membership import Role

#: The class of the tickets that hold a member's client URLs, separated by spaces.
CLIENT_URLS: Final = Digest("mosaik etcd client URLs")


async def serve_member_list(store: Store, call: Rpc, request: Message) -> Fields:
    """Answer etcd's MemberList call with the group's members and their URLs.

    A member that this node has not heard of since its start has no name or URL.
    """
    await store.query(call, GetRevision(), is_strong=request.linearizable)
    running, members = store.running, list[Fields]()
    view = running.state.last_view
    for member in view.configuration.members if view else ():
        peer = PeerId.from_bytes(member.replica.peer)
        signed = running.node.entry() if peer == running.node.peer else running.node.entry_of(peer)
        entry = signed.entry if signed else running.mesh.statuses.entry(peer)
        fields: Fields = {"ID": member_id(peer), "isLearner": member.role is Role.LEARNER}
        if entry is not None:
            urls = b" ".join(each.data for each in entry.tickets_of(CLIENT_URLS))
            fields["name"] = entry.name or peer.short
            fields["peerURLs"] = [f"mosaik://{address}" for address in entry.addresses]
            fields["clientURLs"] = urls.decode(errors="replace").split()
        members.append(fields)
    return {"header": store.header(0), "members": members}


async def serve_status(store: Store, call: Rpc, request: Message) -> Fields:
    """Answer etcd's Status call with this member's leader, log indexes, store size and alarms."""
    await store.query(call, GetRevision(), is_strong=False)
    usage, state, header = await store.read_local(GetUsage()), store.running.state, store.header()
    leader = state.leader.value
    problems = {"etcdserver: no leader": leader is None, "alarm:NOSPACE": usage.is_full}
    size = max(usage.size, 1)  # etcdctl divides by it.
    return {
        "header": header,
        "version": ETCD_VERSION,
        "dbSize": size,
        "dbSizeInUse": size,
        "leader": 0 if leader is None else member_id(leader),
        "raftIndex": state.commit_index,
        "raftTerm": header["raft_term"],
        "raftAppliedIndex": int(state.applied.value),
        "errors": [text for text, is_present in problems.items() if is_present],
        "isLearner": not state.voter.value,
    }


async def serve_health(store: Store, call: Rpc, request: Message) -> Fields:
    """Serve ``GET /health``, which succeeds if a linearizable read does."""
    await store.query(call, GetRevision())
    return {"health": "true"}
