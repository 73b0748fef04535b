"""The problems of a node whose memory or disk is running out."""

from collections.abc import Iterator
from typing import Final

from mosaik.protocol.reports.group import Problem
from mosaik.protocol.reports.resources import ResourceKind, ResourceReport
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.problems.texts import describe

#: None holds up a restart, which may be what brings more memory.
TEXTS: Final = {
    "memory_low": (
        "warning",
        "{shortage}.",
        "Give the node more memory before the system kills it, or delete data. {advice}",
    ),
    "disk_low": ("warning", "{shortage}.", "{advice} A node with a full disk accepts no writes."),
    "member_resources_low": (
        "warning",
        "The member {member} reports: {problems}.",
        "Its own status says what is left. The other members hold the same data, so check them too.",
    ),
}

MEANINGS: Final = {
    "memory_low": (
        "While this node takes a snapshot, the memory left would be less than a fifth of its limit and "
        "less than 5 GiB."
    ),
    "disk_low": (
        "While this node takes a snapshot, the space left on a volume or in an LMDB map would be less than "
        "a fifth of its size and less than 5 GiB. The problem also appears if a volume's free inodes are "
        "fewer than a fifth of all and fewer than 10,000."
    ),
    "member_resources_low": "Another member reports `memory_low` or `disk_low`.",
}

#: The problem of each kind of resource, and the specific part of its remedy.
SHORTAGES: Final[dict[ResourceKind, tuple[str, str]]] = {
    "memory": ("memory_low", 'See "Memory is low" in the runbook.'),
    "disk": ("disk_low", "Enlarge the volume, or delete what else fills it."),
    "inodes": ("disk_low", "Enlarge the volume, or delete the files of other programs on it."),
    "map": ("disk_low", "Raise max_map_size in the store's URL, and restart the node."),
}
#: Takes the place of the advice for memory if a `Machine` has all its rows there.
MOVE_ROWS: Final = (
    'This group\'s rows take about {:,} MiB; to keep them on disk, set rows = "file" under [storage] '
    "and restart the node."
)

_SUBJECTS: Final[dict[ResourceKind, str]] = {
    "memory": "Memory is low: the {}",
    "disk": "Disk space is low: the volume of {}",
    "inodes": "Inodes are running out: the volume of {}",
    "map": "The LMDB map is nearly full: {}",
}


def describe_shortage(resource: ResourceReport) -> str:
    """Say what is left of a resource, in a sentence without its full stop."""
    subject = _SUBJECTS[resource.kind].format(resource.name)
    if resource.kind == "inodes":
        return f"{subject} has {resource.available:,} of {resource.size:,} left"
    text = f"{subject} has {resource.available >> 20:,} of {resource.size >> 20:,} MiB left"
    if room := resource.snapshot_room >> 20:
        return f"{text}, and a snapshot may need {room:,} MiB"
    return text


def resource_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield at most one problem for low memory and one for low disk space.

    A disk that is already full is left out, because it is reported as another problem.
    """
    seen = {"disk_low"} if running.state.write_blocker == "disk_full" else set[str]()
    for each in running.state.resources():
        code, advice = SHORTAGES[each.kind]
        if each.is_low and code not in seen:
            seen.add(code)
            if each.kind == "memory" and (size := _movable_rows(running) >> 20):
                advice = MOVE_ROWS.format(size)
            yield describe(TEXTS, code, shortage=describe_shortage(each), advice=advice)


def _movable_rows(running: RunningGroup) -> int:
    """Return the bytes of memory that a `Machine` takes for rows that it could keep in a file."""
    paging, files = running.host.kind.paging, running.page_files
    if paging is None or running.host.applier.is_suspended or (files and files.has_rows):
        return 0
    return paging.memory_bytes()
