"""Zones in the settings and in the status."""

import asyncio

import pytest

from mosaik import Network
from mosaik.cli.output import format_members
from mosaik.config import Config
from mosaik.errors import ConfigError
from tests.support.members import DISKLESS, Members
from tests.support.probes import port_of
from tests.waiting import until


def test_zone_comes_from_argument_or_settings_and_is_validated() -> None:
    config = Config.load(environ={"MOSAIK_NETWORK__ZONE": "eu-west-1a"})
    assert Network("app", config=config).zone == "eu-west-1a"
    assert Network("app", config=config, zone="rack-2").zone == "rack-2"
    with pytest.raises(ConfigError, match="zone is 'rack 2'"):
        Network("app", zone="rack 2")


@pytest.mark.slow_variants
@pytest.mark.parametrize("zones", ["aab", "abc", "aaa"])
async def test_status_shows_zones_and_warns_if_one_of_several_holds_the_quorum(
    members: Members, zones: str
) -> None:
    for zone in zones:
        (await members.add(DISKLESS)).node.zone = zone
    await members.form(3)
    group = members[0].group
    core = port_of(group).core
    assert core is not None
    await until(lambda: len(core.known_zones()) == 3)
    while not (report := await group.inspect()).has_quorum:
        await asyncio.sleep(0.01)
    assert sorted(line.split()[-1] for line in format_members(report)) == ["ZONE", *zones]
    assert any("zone a has 2 of the 3" in it.message for it in report.problems) == (zones == "aab")
    assert any(it.code == "zone_holds_quorum" for it in report.problems) == (zones == "aab")
