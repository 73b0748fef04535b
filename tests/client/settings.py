"""Settings of the members that clients and operators call."""

from typing import Final

from mosaik.config import ClientsSection, Config
from tests.support.fakes import fast
from tests.support.members import DISKLESS, SERVING, Settings

OVER_TLS: Final = SERVING | Settings(memory_links=False)
#: No election may happen unless a test causes one, also on a loaded machine.
STABLE: Final = DISKLESS | Settings(consensus=fast(election_timeout=1.0, max_missed_heartbeats=100))


def serving_with(limits: ClientsSection) -> Settings:
    return SERVING | Settings(network={"name": "app", "config": Config(clients=limits)})
