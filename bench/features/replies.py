"""What a worker tells the comparison, and what the comparison finds."""

import msgspec


class Reply(msgspec.Struct):
    """A worker's answer. Times are CPU seconds for one run. After its last row, ``row`` is empty."""

    row: str = ""
    against: str = ""
    seconds: float = 0.0
    baseline_seconds: float = 0.0
    profile: str = ""
    #: Begins with "not run" or "failed".
    problem: str = ""


class Result(msgspec.Struct, omit_defaults=True):
    """One row, with the CPU seconds of each side's cheapest turn. ``--json`` prints these fields."""

    name: str
    baseline: str = ""
    seconds: float | None = None
    baseline_seconds: float | None = None
    ratio: float | None = None
    commit_seconds: float | None = None
    gain: float | None = None
    problem: str = ""
    commit_problem: str = ""
    profile: str = ""
