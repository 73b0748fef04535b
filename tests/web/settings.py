"""The group behind the web application of a test."""

from typing import Final

from mosaik import ConsensusConfig
from tests.support.members import Settings

VOLATILE: Final = Settings(
    network={},
    directory=None,
    storage="memory",
    consensus=ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, election_timeout_jitter=0),
)
