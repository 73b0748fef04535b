"""Chooses the objects of a continuous backup that a restore to a given time or log index needs. No I/O.

A restore is exact or refused. It never chooses among clusters, since the latest may be a copy that was
restored for a test. And it never ends before the requested `Point`, as it would at a gap.
"""

from collections.abc import Collection, Sequence
from itertools import combinations

from mosaik.errors import ConfigError, NotRetained
from mosaik.storage.backup.bucket.coverage import Coverage, by_chain, path_from
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.point import Moment, Point, format_point, format_time


def _matches(stored: str, prefix: str) -> bool:
    """Return True if a user's ``prefix`` fits ``stored``, the shortened id in an object's name."""
    return stored.startswith(prefix.lower()[: len(stored)])


def select_groups(objects: Sequence[BackupObject], prefixes: Sequence[str], url: str) -> list[str]:
    """Return the ids of the backup's groups that begin with ``prefixes``, or of all if there are none.

    Raise `NotRetained` if the backup is empty, and `ConfigError` if the choice is not clear.
    """
    groups = sorted({each.chain.group for each in objects})
    if not groups:
        raise NotRetained(
            f"{url} holds no continuous backup; compare it with [backup] url. A member reads "
            "that setting when it starts, and ships nothing before the group's first command"
        )
    selected: set[str] = set()
    for prefix in prefixes:
        matching = [group for group in groups if _matches(group, prefix)]
        if len(matching) != 1:
            problem = "several groups whose ids start" if matching else "no group whose id starts"
            raise ConfigError(
                f"{url} holds {problem} with {prefix[:16]!r}; its groups: {', '.join(groups)}"
            )
        selected.update(matching)
    chains = {each.chain for each in objects if each.chain.group in (selected or groups)}
    for one, other in combinations(sorted(chains), 2):
        if one.group != other.group and one.is_related(other):
            parts = [
                _describe_clusters([each for each in objects if each.chain.group == group])
                for group in (one.group, other.group)
            ]
            raise ConfigError(
                f"{url} holds one group under two ids, as after a rebind. Name each group to restore "
                f"with --group, as in --group default for the configured one; {'; '.join(parts)}"
            )
    return sorted(selected) or groups


def list_clusters(objects: Sequence[BackupObject], group: str) -> list[str]:
    """Return the clusters that have objects of the group with this hex id."""
    return sorted({each.chain.cluster for each in objects if _matches(each.chain.group, group)})


def select_cluster(
    objects: Sequence[BackupObject], group: str, prefixes: Sequence[str]
) -> list[BackupObject]:
    """Return a group's objects that belong to its only cluster, or to the one that ``prefixes`` selects.

    A group has several clusters in a backup if it has been restored, for example. ``prefixes`` are the first
    hex digits of cluster ids. Raise `ConfigError` unless exactly one cluster is selected.
    """
    own = [each for each in objects if each.chain.group == group]
    clusters = {each.chain.cluster for each in own}
    chosen = {each for each in clusters if any(_matches(each, prefix) for prefix in prefixes)}
    for prefix in prefixes:
        if not any(_matches(each.chain.cluster, prefix) for each in objects):
            raise ConfigError(f"no cluster id starts with {prefix!r}; {_describe_clusters(own)}")
    if len(chosen or clusters) != 1:
        raise ConfigError(
            f"select a cluster with --cluster (clusters= in Python); {_describe_clusters(own)}"
        )
    return [each for each in own if each.chain.cluster in (chosen or clusters)]


def _describe_clusters(objects: Sequence[BackupObject]) -> str:
    parts: list[str] = []
    for chain, found in by_chain(objects).items():
        # A restored copy inherits the range of its origin, but has not shipped for as long.
        first = min(found.objects, key=lambda each: each.end_ms).end
        since = f"shipped since {format_time(first.time)}"
        parts.append(f"{chain.cluster} from {_describe_ranges([found])}, {since}")
    return f"the backup of group {objects[0].chain.group} holds {'; '.join(parts)}"


def _describe_ranges(chains: Sequence[Coverage]) -> str:
    ranges = sorted(span for chain in chains for span in chain.ranges)
    return " and from ".join(map(str, ranges)) or "no base yet"


def plan_path(
    objects: Sequence[BackupObject], point: Point | None, end: Moment, key_ids: Collection[str]
) -> list[BackupObject]:
    """Return a full backup from at or before ``point``, and the objects that follow it without a gap.

    ``objects`` are of one cluster, whose backup is known to reach ``end``. That is the point if none is
    given. If the point is stored under several encryption keys, a key in ``key_ids`` is preferred. Raise
    `NotRetained` if the point cannot be restored.
    """
    chains = [*by_chain(objects).values()]
    wanted = end.index if point is None else point
    paths: list[list[BackupObject]] = []
    for chain in chains:
        if bases := [each for each in chain.bases if not each.start.is_after(wanted)]:
            path = path_from(bases[-1], chain.objects)
            if _reaches(path[-1].end, wanted, end):
                paths.append(path)
    if not paths:
        raise _refusal(chains, point, end)
    return max(
        paths, key=lambda path: (path[0].chain.key in key_ids, path[-1].last, path[0].chain.key)
    )


def cut_after(path: Sequence[BackupObject], point: Point) -> list[BackupObject]:
    """Return the leading objects of ``path`` that are needed to restore the state at ``point``."""
    needed = sum(not each.end.is_after(point) and each.last != point for each in path)
    return [*path[: needed + 1]]


def _reaches(last: Moment, point: Point, end: Moment) -> bool:
    """Return True if a log that ends at ``last`` has every entry up to the time or index ``point``.

    ``end`` is the end of the whole backup.
    """
    if isinstance(point, int):
        return point <= last.index
    # An entry in a gap may have the same log time as the one before the gap.
    return last.is_after(point) or (last.index >= end.index and not last.is_before(point))


def _refusal(chains: Sequence[Coverage], point: Point | None, end: Moment) -> NotRetained:
    ranges = sorted(span for chain in chains for span in chain.ranges)
    if not ranges:
        return NotRetained("the backup has no intact base, so nothing can be restored from it yet")
    remedy = "choose a point in there"
    if point is None:
        problem, remedy = f"the backup's end, {end}, follows a gap", "name a point in there"
    elif ranges[0].first.is_after(point):
        problem = f"{format_point(point)} precedes the backup's oldest base"
    elif end.is_before(point):
        problem = f"{format_point(point)} is after the backup's end"
        remedy += ", or name none for the newest state, as for a group that has been idle since"
    else:
        problem = f"{format_point(point)} is in a gap of the backup"
    return NotRetained(
        f"{problem}. It holds the states from {_describe_ranges(chains)}; {remedy}",
        first=ranges[0].first.index,
        last=max(span.last.index for span in ranges),
    )
