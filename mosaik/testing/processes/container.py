"""Containers as hosts for nodes: each runs in one of its own, on a network of theirs. It needs Docker.

`testcontainers` makes the network and the containers, and removes them. A container idles, as a machine does,
and outlives the nodes that are killed in it, so that they keep their address. ``docker exec`` starts a node
there and hands on what it reports and is asked: to a test it is a process like any other. Only signals go
another way, since nobody can hand on SIGKILL and SIGSTOP.

.. code-block:: python

    with containers(3, tmp_path) as hosts:
        async with Cluster(tmp_path, hosts=hosts) as cluster:
            leader = await cluster.leader()
            await leader.kill()
"""

from __future__ import annotations

import os
import shlex
import signal
import sys
import sysconfig
import tempfile
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import mosaik
from mosaik.errors import ConfigError
from mosaik.testing.processes.namespaces import PORT, run_tool

__all__ = ["Container", "containers"]

_DOCKER_HINT: Final = "containers need the command `docker`, and an engine on this machine"
#: Where, within its container, a node leaves the number of its process.
_PID_FILE: Final = '"${TMPDIR:-/tmp}/mosaik.pid"'
#: A node cannot see the parent that it is told of; of an option that is given twice the last one counts.
_START: Final = f'echo $$ > {_PID_FILE} && exec "$@" --parent "$PPID"'
_SIGNAL: Final = f'read pid < {_PID_FILE} && kill "-$1" "$pid"'


class Container(NamedTuple):
    """Where one node runs, however often it is started.

    Attributes:
        id: the container's, as ``docker`` takes it.
        address: where the node listens.
    """

    id: str
    address: str

    def python_command(self, wrapper: Sequence[str]) -> list[str]:
        """The command that runs the image's Python for a node, behind a wrapper."""
        return self._shell(_START, *wrapper, "python")

    def kill(self, pid: int, signum: signal.Signals) -> None:
        """Sends a signal to the node, and not to the process ``pid`` that waits for it.

        Raises:
            ProcessLookupError: the node is not there yet, or no more.
        """
        del pid
        try:
            run_tool(*self._shell(_SIGNAL, str(signum.value)), hint="is the node running?")
        except ConfigError as error:
            raise ProcessLookupError(str(error)) from error

    def _shell(self, script: str, *arguments: str) -> list[str]:
        return ["docker", "exec", "--interactive", self.id, "sh", "-c", script, "sh", *arguments]


@contextmanager
def containers(
    number: int,
    directory: str | os.PathLike[str],
    *,
    image: str = f"python:{sys.version_info.major}.{sys.version_info.minor}-slim",
    path: Sequence[str | os.PathLike[str]] = (),
) -> Generator[Sequence[Container]]:
    """So many containers on a network of their own, as long as the block lasts.

    Args:
        number: of containers.
        directory: the cluster's, which they share with this machine.
        image: has this Python; mosaik and what it needs are taken from this machine.
        path: directories in which the nodes find more modules, such as that of their state machine.

    Raises:
        ConfigError: `testcontainers` or ``docker`` is missing, no engine answers, or it refuses.
    """
    try:
        from docker.errors import DockerException
        from testcontainers.core.container import DockerContainer
        from testcontainers.core.network import Network
    except ImportError as error:
        raise ConfigError(f"{error}; containers need mosaik's extra `containers`") from error
    # The command asks first: where nobody answers, Docker's library leaves its socket open.
    run_tool("docker", "version", hint=_DOCKER_HINT)
    shared = os.path.abspath(directory)
    os.makedirs(shared, exist_ok=True)
    modules, user = _module_paths(path), _container_user()

    with _lifeline() as lifeline, ExitStack() as cleanup:
        volumes = [*((each, each, "ro") for each in (*modules, lifeline)), (shared, shared, "rw")]

        def start(network: Network) -> Container:
            container = DockerContainer(
                image,
                command=shlex.join(["cat", lifeline]),
                env={"PYTHONPATH": os.pathsep.join(modules)},
                volumes=volumes,
                network=network,
                working_dir=shared,
                user=user,
                # Neither remapped users nor SELinux shall stand between a node and our files.
                userns_mode="host",
                security_opt=["label=disable"],
            )
            container_id = cleanup.enter_context(container).get_container_id()
            return Container(
                container_id, f"{container.get_docker_client().bridge_ip(container_id)}:{PORT}"
            )

        try:
            network = cleanup.enter_context(Network())
            hosts = [start(network) for _ in range(number)]
        except (DockerException, OSError, RuntimeError) as error:  # the last are testcontainers'
            raise ConfigError(
                f"no container of {image} starts: {error}; if it is the reaper of testcontainers that "
                "fails, set TESTCONTAINERS_RYUK_DISABLED=true"
            ) from error
        yield hosts


@contextmanager
def _lifeline() -> Generator[str]:
    """A named pipe that ends with this process, however that ends, and so does a container that reads it."""
    with tempfile.TemporaryDirectory(prefix="mosaik-") as directory:
        pipe = os.path.join(directory, "lifeline")
        os.mkfifo(pipe)
        with open(pipe, "r+b", buffering=0):  # for reading too, or it would wait for a reader
            yield pipe


def _container_user() -> str:
    """Who we are within a container: a node refuses keys that are somebody else's."""
    security = run_tool("docker", "info", "--format", "{{.SecurityOptions}}", hint=_DOCKER_HINT)
    return "0:0" if "rootless" in security else f"{os.getuid()}:{os.getgid()}"


def _module_paths(path: Sequence[str | os.PathLike[str]]) -> list[str]:
    """The directories of this machine from which a node imports."""
    for each in path:
        if not os.path.isdir(each):  # the engine would make it, as root
            raise ConfigError(f"containers(path=...) names {each}, which is no directory")
    installed = sysconfig.get_path("purelib"), sysconfig.get_path("platlib")
    paths = (*path, Path(mosaik.__file__).parents[1], *installed)
    return list(dict.fromkeys(os.path.abspath(each) for each in paths))
