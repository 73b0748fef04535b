"""The pytest plugin, which provides the `cluster` fixture and the `mosaik` marker.

pytest loads this module in every project that has mosaik installed. It therefore imports the rest
of mosaik only when a test requests the fixture.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Generator, Mapping
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from pathlib import Path

    from mosaik.testing.processes.cluster import Cluster


#: Timing for nodes on one machine, in seconds: faster than the defaults, but a short pause on a busy
#: machine causes no election.
_FAST_TIMING: Final = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}


def pytest_configure(config: pytest.Config) -> None:
    """Register the `mosaik` marker."""
    config.addinivalue_line(
        "markers",
        (
            "mosaik(nodes=3, storage='sqlite', machine=..., consensus=..., start_timeout=30): "
            "arguments for the `cluster` fixture; see mosaik.testing.Cluster"
        ),
    )


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Generator[Cluster]:
    """Provide an instrumented `mosaik.testing.Cluster`. Start it with `async with cluster:`.

    `@pytest.mark.mosaik(...)` takes the keyword arguments of `Cluster`. Markers on the module, the
    class and the test are merged, and the closest one wins. Timeouts are shorter than the defaults.

    The nodes can import the same modules as the test: those next to the test or its top-level
    package, in the project root, and on pytest's `pythonpath`. The test fails if it leaves a node
    running.

    Raises:
        pytest.UsageError: A marker argument is positional, unknown or of the wrong type.
    """
    from mosaik.testing.processes.cluster import Cluster

    arguments: dict[str, Any] = {}
    consensus: dict[str, Any] = dict(_FAST_TIMING)
    # Collect markers from the outermost to the closest. `iter_markers` does not order the markers
    # within one class or function by closeness.
    markers = (marker for node in request.node.listchain() for marker in node.own_markers)
    for marker in markers:
        if marker.name != "mosaik":
            continue
        if marker.args:
            raise pytest.UsageError(
                f"@pytest.mark.mosaik{marker.args} in {request.node.nodeid}: use keyword "
                "arguments, as in @pytest.mark.mosaik(nodes=3)"
            )
        consensus |= marker.kwargs.get("consensus", {})
        arguments |= {name: value for name, value in marker.kwargs.items() if name != "consensus"}
    _validate_arguments(arguments, inspect.signature(Cluster).parameters)
    directory = arguments.pop("directory", tmp_path / "cluster")
    # Like pytest, add the directory above the top-level package. Adding the package directory
    # itself would let its modules shadow others.
    import_root = next(each for each in request.path.parents if not (each / "__init__.py").exists())
    project_paths = [import_root, request.config.rootpath, *request.config.getini("pythonpath")]
    path = [*arguments.pop("path", ()), *project_paths]
    settings: dict[str, Any] = {"instrumented": True, "path": path, **arguments}
    instance = Cluster(directory, consensus=consensus, **settings)
    yield instance
    running = instance.kill_remaining()
    if running:
        pytest.fail(
            f"the test left {', '.join(running)} running; start the cluster with `async "
            "with cluster:`"
        )


def _validate_arguments(arguments: Mapping[str, Any], known: Collection[str]) -> None:
    unknown = [name for name in arguments if name not in known]
    if unknown:
        names = ", ".join(known)
        raise pytest.UsageError(
            f"@pytest.mark.mosaik has no argument {unknown[0]}; valid arguments: {names}"
        )
    machine, nodes = arguments.get("machine"), arguments.get("nodes", 1)
    if not isinstance(machine, str | None):
        name = f"{getattr(machine, '__module__', 'module')}:{getattr(machine, '__name__', 'name')}"
        raise pytest.UsageError(
            "@pytest.mark.mosaik(machine=...) takes an import path because each node is "
            f"a separate process; use {name!r}"
        )
    if not isinstance(nodes, int) or nodes < 1:
        raise pytest.UsageError(
            f"@pytest.mark.mosaik(nodes={nodes!r}): nodes must be an integer of at least 1"
        )
    timeout = arguments.get("start_timeout", 1)
    if not isinstance(timeout, int | float) or timeout <= 0:
        raise pytest.UsageError(
            f"@pytest.mark.mosaik(start_timeout={timeout!r}): pass a positive number of seconds"
        )
