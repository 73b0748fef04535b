"""The service is upgraded and rolled back as real processes, under load over HTTP."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from load import Load, http, leader_first, place, status, wait_until
from nodes import HERE, Node, three_nodes, write_releases

from mosaik.testing import free_ports
from mosaik.testing.faults import DiskFaults, write_faults

pytestmark = pytest.mark.usefixtures("warehouse")


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOSAIK_CONSENSUS__AUTO_UPGRADE", "false")  # The tests choose the moment.
    monkeypatch.setenv("MOSAIK_SNAPSHOTS__ENTRIES", "10")


def upgrade(node: Node) -> httpx.Response:
    return http.post(f"{node.url}/upgrade")


def snapshot_index(node: Node) -> int:
    index: int = (status(node)["snapshot"] or {"index": 0})["index"]
    return index


def upgrade_halfway_and_roll_back(load: Load) -> None:
    """The old code must restore the snapshots of the new code."""
    nodes, upgraded = load.nodes, load.nodes[:2]
    load.deploy(nodes[1], "v2")
    assert upgrade(nodes[0]).status_code == 503
    assert http.get(f"{nodes[0].url}/items/tea/sold").status_code == 503
    applied = status(nodes[1])["applied"]
    wait_until(lambda: min(map(snapshot_index, upgraded)) > applied)
    for node in upgraded:
        assert status(node)["log"]["pruned_index"] > 0, "only the snapshot has the state"
        load.deploy(node, "v1")
    assert [status(node)["machine_version"] for node in nodes] == [1, 1, 1]


def test_rollback_and_rolling_upgrade_under_load_fail_no_request(tmp_path: Path) -> None:
    with three_nodes(tmp_path, ["v2", "v1", "v1"], free_ports(6)) as nodes:
        load, old = Load(nodes), list(nodes)
        with load.running():
            load.advance()
            upgrade_halfway_and_roll_back(load)
            while old:  # Restarting the leader is the hardest case for the requests in flight.
                old = leader_first(old)
                load.deploy(old.pop(0), "v2")
            assert place(nodes[0].url, "tea", note="gift").status_code == 503
            assert upgrade(leader_first(nodes)[0]).json() == 2
            load.advance()
        load.assert_all_stored_once(version=2)

        # The migration has counted the order of version 1.
        assert place(nodes[0].url, "item-0", key="again", note="gift").json()["note"] == "gift"
        assert http.get(f"{nodes[1].url}/items/item-0/sold").json() == 2


def test_leader_killed_during_activation_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_STORAGE__URL", "switched+sqlite")
    with three_nodes(tmp_path, ["v1", "v2", "v2"], free_ports(6)) as nodes:
        load = Load(nodes)
        with load.running(), ThreadPoolExecutor() as pool:
            load.advance()
            load.deploy(nodes[0], "v2")
            leader, *followers = leader_first(nodes)
            with load.drained(leader):
                # The followers' disks stall, so the leader appends the activation and cannot commit
                # it. No order or task is in flight, so that the next entry is the activation.
                with load.drained(followers[0]), load.drained(followers[1]):
                    wait_until(lambda: http.get(f"{leader.url}/backlog").json() == 0)
                    before = status(leader)["last_index"]
                    wait_until(lambda: all(status(node)["applied"] >= before for node in nodes))
                    for node in followers:
                        write_faults(node.data_dir, DiskFaults(delay=5))
                    request = pool.submit(upgrade, leader)
                    wait_until(lambda: status(leader)["last_index"] > before)
                    assert status(leader)["machine_version"] == 1
                    leader.process.kill()
                    for node in followers:
                        write_faults(node.data_dir, DiskFaults())
                assert isinstance(request.exception(), httpx.TransportError)
                load.advance()
                leader.restart("v2")
            # The next leader may or may not have the entry. The operator repeats the request.
            assert upgrade(leader_first(nodes)[0]).json() == 2
            load.advance()
        load.assert_all_stored_once(version=2)


def test_both_releases_fit_the_schema_of_the_first(tmp_path: Path) -> None:
    write_releases(tmp_path)
    check = [sys.executable, "-m", "mosaik", "schema", "check", "shop:Shop"]
    for version in ("v1", "v2"):
        subprocess.run(
            [*check, "--against", HERE / "shop.schema.json"], cwd=tmp_path / version, check=True
        )
