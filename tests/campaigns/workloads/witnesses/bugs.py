"""The simulator's planted bugs that real hosts reveal too, by the name that the option ``bug`` takes."""

from typing import Final

from tests.planting import Plant
from tests.simulation.bugs import witnesses

BUGS: Final[dict[str, Plant]] = {
    "early-evidence": witnesses.evidence_is_read_before_the_call,
    "dead-file": witnesses.file_of_dead_member_testifies,
}
