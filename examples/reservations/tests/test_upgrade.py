"""The service is upgraded and rolled back as real processes, under load over HTTP."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from cluster import Node, three_nodes
from load import Load, http, status, wait_until

from mosaik.testing import free_ports
from mosaik.testing.faults import DiskFaults, write_faults


@pytest.fixture(autouse=True)
def frequent_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOSAIK_SNAPSHOTS__ENTRIES", "10")


def leader_first(nodes: list[Node]) -> list[Node]:
    return sorted(nodes, key=lambda node: status(node)["role"] != "leader")


def upgrade(node: Node) -> httpx.Response:
    return http.post(f"{node.url}/upgrade")


def reserve(node: Node, seat: str, guest: str, **more: str) -> httpx.Response:
    return http.post(f"{node.url}/reservations", json={"seat": seat, "guest": guest, **more})


def snapshot_index(node: Node) -> int:
    index: int = (status(node)["snapshot"] or {"index": 0})["index"]
    return index


def test_rolling_upgrade_under_load_fails_no_request(tmp_path: Path) -> None:
    with three_nodes(tmp_path, ["v1", "v1", "v1"], free_ports(6)) as nodes:
        load, old = Load(nodes), list(nodes)
        with load.running():
            load.advance()
            while old:  # Restarting the leader is the hardest case for the requests in flight.
                old = leader_first(old)
                load.deploy(old.pop(0), "v2")
            assert reserve(nodes[0], "A1", "ann", note="aisle").status_code == 422
            assert upgrade(leader_first(nodes)[0]).json() == 2
            load.advance()
        load.assert_all_stored_once(version=2)

        # The migration has counted the seat that guest 0 reserved under version 1.
        replies = [reserve(nodes[n % 3], f"A{n}", "guest 0", note="aisle") for n in range(4)]
        assert [reply.status_code for reply in replies] == [201, 201, 201, 409]
        assert http.delete(f"{nodes[1].url}/reservations/A0").json()["note"] == "aisle"
        assert reserve(nodes[2], "A3", "guest 0").status_code == 201


def test_rollback_halfway_restores_snapshots_of_the_new_code(tmp_path: Path) -> None:
    with three_nodes(tmp_path, ["v2", "v1", "v1"], free_ports(6)) as nodes:
        load, upgraded = Load(nodes), nodes[:2]
        with load.running():
            load.advance()
            load.deploy(nodes[1], "v2")
            assert upgrade(nodes[0]).status_code == 409
            assert http.delete(f"{nodes[0].url}/reservations/S0").status_code == 422
            applied = status(nodes[1])["applied"]
            wait_until(lambda: min(map(snapshot_index, upgraded)) > applied)
            for node in upgraded:
                assert status(node)["log"]["pruned_index"] > 0, "only the snapshot has the state"
                load.deploy(node, "v1")
        load.assert_all_stored_once(version=1)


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
                # it. No reservation is in flight, so that the next entry is the activation.
                with load.drained(followers[0]), load.drained(followers[1]):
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
