"""Settings of the members that clients and operators call."""

from typing import Final

from mosaik.config import ClientsSection, Config
from tests.support.members import SERVING, Settings

#: A sole voter on loopback, which a configuration file can name.
OVER_TLS: Final = SERVING | Settings(memory_links=False)


def serving_with(limits: ClientsSection) -> Settings:
    return SERVING | Settings(network={"name": "app", "config": Config(clients=limits)})
