"""The errors that stop a node from starting if its continuous backup has data that its log lacks. No I/O."""

from collections.abc import Sequence
from shlex import quote

from mosaik._util.text import format_some
from mosaik.errors import UnexpectedStore
from mosaik.replica.log.earlier_cluster import ADVICE
from mosaik.storage.backup.bucket.names import BackupObject, Chain


def refuse_bootstrap(url: str, related: Sequence[BackupObject]) -> UnexpectedStore | None:
    """Return the error that stops a node from creating the group empty, if the backup has objects of it.

    ``related`` are those objects. Return None if there are none.
    """
    if not related:
        return None
    clusters = sorted({each.chain.cluster[:10] for each in related})
    prefixes = sorted({each.chain.group for each in related})
    return UnexpectedStore(
        f"not bootstrapping a second cluster, because {url} already holds a backup of this group, from "
        f"cluster {format_some(clusters)}. {ADVICE} run `mosaik log restore {quote(url)} --new-cluster` "
        "on one node. To start empty instead, as after leave(end_cluster=True), move away the objects "
        f"whose names begin with {format_some(prefixes)}, or set [backup] url to another location",
        found="an empty log",
    )


def refuse_shorter_log(
    url: str, related: Sequence[BackupObject], chain: Chain, last_index: int
) -> UnexpectedStore | None:
    """Return the error that stops a group's only voter if its log ends before its backup does, or None.

    Only committed entries are backed up, and none is committed without the only voter. So its store has
    probably been rolled back. The cluster's objects under every encryption key are compared.
    """
    own = [each for each in related if each.chain._replace(key=chain.key) == chain]
    newest = max(own, key=lambda each: each.last, default=None)
    if newest is None or newest.last <= last_index:
        return None
    return UnexpectedStore(
        f"not serving, because this sole voter's log ends at index {last_index}, but its backup ends at "
        f"{newest.end}. The store was probably rolled back, and lacks acknowledged commands. If the group "
        "has gained voters since, and they still run, rejoin with "
        f"`mosaik log reset --group {chain.group}`. Otherwise "
        f"set the data directory and the store aside, and run `mosaik log restore {quote(url)} "
        f"--new-cluster --group {chain.group} --cluster {chain.cluster}`, and likewise for the node's "
        f"other groups. {_describe_later_cluster(related, newest)}To serve this log anyway, as "
        "when a copy of this node has written the backup, set [backup] url to another location",
        expected=url,
        found=f"a log up to index {last_index}",
    )


def _describe_later_cluster(related: Sequence[BackupObject], own: BackupObject) -> str:
    """Return advice for an error message if another cluster's backup ends after ``own``, or else ``""``.

    The objects' names do not tell whether that cluster has replaced this one or is a copy for a test, so the
    operator has to choose.
    """
    latest = max(related, key=lambda each: each.end_ms)
    if latest.chain.cluster == own.chain.cluster or latest.end_ms <= own.end_ms:
        return ""
    return (
        f"But another cluster's backup ends later, at {latest.end}. If that cluster has replaced this "
        f"one, as after a restore, use `--group {latest.chain.group} --cluster {latest.chain.cluster}` "
        "instead. "
    )
