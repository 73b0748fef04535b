"""The pytest plugin: a cluster of real nodes as a fixture.

pytest loads this in every project in which mosaik is installed, so that it imports nothing before a test
asks for the fixture.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Generator, Mapping
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from pathlib import Path

    from mosaik.testing.processes.cluster import Cluster

__all__ = ["cluster", "pytest_configure"]

#: Three times to ten times as fast as the defaults, for nodes on one machine.
_FAST_TIMING: Final = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 0.5,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker."""
    config.addinivalue_line(
        "markers",
        "mosaik(nodes=3, storage='sqlite', machine=..., consensus=...): what the fixture `cluster` is made "
        "of; see mosaik.testing.Cluster",
    )


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Generator[Cluster]:
    """Real nodes whose wires and disks can be made to fail: ``async with cluster:`` starts them.

    The marker ``mosaik`` has the arguments of `mosaik.testing.Cluster`; what a test's own does not say is
    taken from those of its class and module. Nodes find the modules that the test finds: beside it, or beside
    the package that it is in, in the project's root, and where its ``pythonpath`` says.

    Raises:
        pytest.UsageError: an argument of the marker has no name, or one that `Cluster` does not know, or is
            not of its type.
    """
    from mosaik.testing.processes.cluster import Cluster

    arguments: dict[str, Any] = {}
    consensus: dict[str, Any] = dict(_FAST_TIMING)
    # `iter_markers` has the nearest of them first, but not the nearest marker of a class or a function.
    markers = (marker for node in request.node.listchain() for marker in node.own_markers)
    for marker in markers:
        if marker.name != "mosaik":
            continue
        if marker.args:
            raise pytest.UsageError(
                f"@pytest.mark.mosaik{marker.args} in {request.node.nodeid}: its arguments have names, as in "
                "@pytest.mark.mosaik(nodes=3)"
            )
        consensus |= marker.kwargs.get("consensus", {})
        arguments |= {name: value for name, value in marker.kwargs.items() if name != "consensus"}
    _validate_arguments(arguments, inspect.signature(Cluster).parameters)
    directory = arguments.pop("directory", tmp_path / "cluster")
    # As pytest does: what lies in a package is imported by the package's name, and hides nothing else.
    import_root = next(each for each in request.path.parents if not (each / "__init__.py").exists())
    project_paths = [import_root, request.config.rootpath, *request.config.getini("pythonpath")]
    path = [*arguments.pop("path", ()), *project_paths]
    settings: dict[str, Any] = {"instrumented": True, "path": path, **arguments}
    instance = Cluster(directory, consensus=consensus, **settings)
    yield instance
    running = instance.kill_remaining()
    if running:
        pytest.fail(
            f"the test left {', '.join(running)} running; start the cluster by `async with cluster:`"
        )


def _validate_arguments(arguments: Mapping[str, Any], known: Collection[str]) -> None:
    unknown = [name for name in arguments if name not in known]
    if unknown:
        names = ", ".join(known)
        raise pytest.UsageError(f"@pytest.mark.mosaik has no argument {unknown[0]}; it has {names}")
    machine, nodes = arguments.get("machine"), arguments.get("nodes", 1)
    if not isinstance(machine, str | None):
        name = f"{getattr(machine, '__module__', 'module')}:{getattr(machine, '__name__', 'name')}"
        raise pytest.UsageError(
            f"@pytest.mark.mosaik(machine=...) takes a name, as each node is a process: write {name!r}"
        )
    if not isinstance(nodes, int) or nodes < 1:
        raise pytest.UsageError(f"@pytest.mark.mosaik(nodes={nodes!r}): write a number from 1 on")
