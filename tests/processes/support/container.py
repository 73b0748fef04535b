"""Run each node of a cluster in its own Docker container.

testcontainers creates and removes the containers and their network. A container idles like a
machine and outlives the nodes killed in it, so a restarted node keeps its address. `docker exec`
starts the node and forwards its standard input and output, so the test sees an ordinary process.
Signals are the exception: `docker exec` cannot forward SIGKILL or SIGSTOP, so a second `docker
exec` sends them.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import mosaik
from mosaik.errors import ConfigError

#: The port of a node that has its own host.
PORT: Final = 4433
#: Seconds that an external command may take.
_TOOL_TIMEOUT: Final = 30.0
_DOCKER_HINT: Final = "containers need the `docker` command and a Docker engine on this machine"
#: The file inside the container to which a node writes its process id.
_PID_FILE: Final = '"${TMPDIR:-/tmp}/mosaik.pid"'
#: The node cannot see the test process from inside the container, so `--parent` is repeated here.
#: The last occurrence of an option wins.
_START: Final = f'echo $$ > {_PID_FILE} && exec "$@" --parent "$PPID"'
_SIGNAL: Final = f'read pid < {_PID_FILE} && kill "-$1" "$pid"'


class Container(NamedTuple):
    """A Docker container that hosts one node across its restarts.

    Attributes:
        id: The Docker container id.
        address: The address on which the node listens.
    """

    id: str
    address: str

    def python_command(self, wrapper: Sequence[str]) -> list[str]:
        """Return the command that runs the image's Python in the container, prefixed by `wrapper`."""
        return self._shell(_START, *wrapper, "python")

    def kill(self, pid: int, signum: signal.Signals) -> None:
        """Send a signal to the node in the container. `pid` belongs to `docker exec` and is ignored.

        Raises:
            ProcessLookupError: The node has not started yet or has already exited.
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
    """Start containers on a private network for the duration of a `with` block.

    ```python
    with containers(3, tmp_path) as hosts:
        async with hosted_cluster(tmp_path, hosts=hosts) as cluster:
            leader = await cluster.leader()
            await leader.kill()
    ```

    Args:
        number: The number of containers.
        directory: The cluster's directory. It is mounted into every container.
        image: An image with the same Python version as this process. mosaik and its dependencies
            are mounted from this machine.
        path: Extra directories from which the nodes import modules, such as the state machine's.

    Yields:
        The containers, to pass to `hosted_cluster` as `hosts`.

    Raises:
        ConfigError: testcontainers or Docker is missing, or a container cannot be started.
    """
    try:
        from docker.errors import DockerException
        from testcontainers.core.container import DockerContainer
        from testcontainers.core.network import Network
    except ImportError as error:
        raise ConfigError(f"{error}; install testcontainers to use containers") from error
    # Probe with the command first. Docker's library leaks its socket if no engine responds.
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
                # User remapping and SELinux would deny the node access to the mounted files.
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
        # testcontainers raises RuntimeError.
        except (DockerException, OSError, RuntimeError) as error:
            raise ConfigError(
                f"cannot start a container of {image}: {error}. If the testcontainers "
                "reaper is what fails, set TESTCONTAINERS_RYUK_DISABLED=true."
            ) from error
        yield hosts


@contextmanager
def _lifeline() -> Generator[str]:
    """Create a named pipe that reaches end of file when this process exits for any reason.

    Each container reads the pipe as its main command, so it cannot outlive the test.
    """
    with tempfile.TemporaryDirectory(prefix="mosaik-") as directory:
        pipe = os.path.join(directory, "lifeline")
        os.mkfifo(pipe)
        # A write-only open would block until there is a reader.
        with open(pipe, "r+b", buffering=0):
            yield pipe


def _container_user() -> str:
    """Return the container user that maps to this user. A node rejects key files of another owner."""
    security = run_tool("docker", "info", "--format", "{{.SecurityOptions}}", hint=_DOCKER_HINT)
    return "0:0" if "rootless" in security else f"{os.getuid()}:{os.getgid()}"


def _module_paths(path: Sequence[str | os.PathLike[str]]) -> list[str]:
    """Return the directories on this machine from which a node imports modules."""
    for each in path:
        if not os.path.isdir(each):  # Docker would create it, owned by root.
            raise ConfigError(f"containers(path=...): {each} is not a directory")
    installed = sysconfig.get_path("purelib"), sysconfig.get_path("platlib")
    paths = (*path, Path(mosaik.__file__).parents[1], *installed)
    return list(dict.fromkeys(os.path.abspath(each) for each in paths))


def run_tool(*command: str, hint: str) -> str:
    """Run an external command and return its standard output. An error ends with the remedy `hint`."""
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=_TOOL_TIMEOUT,
        )
    except FileNotFoundError as error:
        raise ConfigError(f"command `{command[0]}` not found; {hint}") from error
    except subprocess.TimeoutExpired as error:
        raise ConfigError(f"{error}; {hint}") from error
    if result.returncode != 0:
        raise ConfigError(f"`{' '.join(command)}` failed: {result.stderr.strip()}; {hint}")
    return result.stdout
