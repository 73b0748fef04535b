"""A test cluster takes its machine as a class or a function, and says so if it has the wrong one."""

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel

from mosaik.errors import CodecError, ConfigError, GroupMismatch
from mosaik.machines import Counter, Map, string_map
from mosaik.testing import Cluster, RequestFailed
from mosaik.testing.processes.machine_names import import_directory
from tests.testing.processes.shop import Item, Stock, StockV2

SHOP = "tests.testing.processes.shop"
ALONE: dict[str, Any] = {"nodes": 1, "consensus": {"bootstrap_delay": 0}}


def local_class() -> type[Counter]:
    class Local(Counter):
        pass

    return Local


def test_classes_functions_and_names_may_be_mixed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, machine=[Stock, f"{SHOP}:StockV2", string_map])
    names = [node.settings["group"]["machine"] for node in cluster]
    assert names == [f"{SHOP}:Stock", f"{SHOP}:StockV2", f"{string_map.__module__}:string_map"]


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (local_class(), "cannot import the machine .*Local.* at the top level of a module"),
        (lambda: Map(str, int), "cannot import the machine .* top-level function"),
        (Map[str, int], "cannot import the machine .* top-level function"),
        (type("Script", (Counter,), {"__module__": "__main__"}), "from the script or notebook"),
        (Stock(), "pass the class Stock, not an instance"),
        (Item, "takes the class of a state machine"),
        (3, "takes the class of a state machine"),
    ],
    ids=["local", "lambda", "subscript", "script", "instance", "other class", "number"],
)
async def test_machine_that_no_node_could_import_is_refused(
    tmp_path: Path, machine: Any, message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        Cluster(tmp_path, machine=machine)
    with pytest.raises(ConfigError, match=message):
        await Cluster(tmp_path, machine=StockV2).nodes[0].deploy(machine)


def test_only_the_applications_directory_is_added_to_the_path() -> None:
    installed: Any = BaseModel
    assert import_directory(Stock) == Path(__file__).parents[3]
    assert import_directory(Counter) is None
    assert import_directory(installed) is None


@pytest.mark.slow
@pytest.mark.real_time
async def test_node_imports_a_class_that_only_this_process_has_on_its_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (package := tmp_path / "source" / "own_tally").mkdir(parents=True)
    source = "from mosaik.machines import Counter\nclass Tally(Counter): pass\n"
    (package / "__init__.py").write_text(source)
    monkeypatch.setattr(sys, "path", [str(package.parent), *sys.path])
    async with Cluster(tmp_path, machine=import_module("own_tally").Tally, **ALONE) as cluster:
        leader = await cluster.leader()
        assert (await leader.execute(Counter.Increment(2))).result == 2


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("way", ["node", "client", "client with the machine"])
async def test_error_in_a_cluster_without_a_machine_names_the_omission(
    tmp_path: Path, way: str
) -> None:
    async def add() -> None:
        async with Cluster(tmp_path, **ALONE) as cluster:
            leader, command = await cluster.leader(), Stock.add(Item(name="bolt"))
            if way == "node":
                await leader.execute(command)
            options: dict[str, Any] = {} if way == "client" else {"machine": Stock()}
            async with cluster.client(**options) as client:
                await client.execute(command)

    with pytest.raises((CodecError, GroupMismatch, RequestFailed), match="was given no machine="):
        await add()
