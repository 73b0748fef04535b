"""Open a store together with the database server that holds it.

Each store gets its own server, which keeps its files in the store's directory. The process that opens
the store starts the server as its child, and stops it after closing the store. A worker and its server
are traced and killed together, so the rules treat the pair like an embedded engine: its files are
replaced by a crash state or corrupted, and the next open recovers from them.
"""

import shlex
import socket
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mosaik._system.prctl import IS_LINUX, PARENT_DEATH_SIGNAL, PTRACER, prctl
from mosaik._system.processes import Signals
from mosaik._system.syncs import sync_directory
from mosaik.errors import ConfigError, StorageLocked, StorageUnavailable
from mosaik.primitives.encryption import read_keys, using_keys
from mosaik.storage import Store, open_storage
from mosaik.storage.protocol import AnyStorage
from mosaik.storage.registry import instance_for
from mosaik.storage.transient import is_transient
from mosaik.testing.storage.hangs import HANG_TIMEOUT

#: Seconds for a server to start. Its error must arrive before the worker counts as hung.
_START_TIMEOUT: Final = HANG_TIMEOUT * 0.75
#: Seconds for a server to stop before it is killed, and between two checks.
_STOP_TIMEOUT: Final = 8.0
_POLL_INTERVAL: Final = 0.005
#: Seconds for which a server that accepts connections may still be recovering its data, if its
#: error is not a transient one. The CORR rules wait this long for each store that is refused.
_RECOVERY_TIMEOUT: Final = 3.0
#: Seconds for a server to free the lock of a client that has gone. It first ends the running statement.
_LOCK_TIMEOUT: Final = 5.0


class Place(NamedTuple):
    """A store's URL and directory, and the command and port of its server if the kit runs one."""

    url: str
    directory: str
    command: str = ""
    port: int = 0
    #: The key that encrypts the store, or an empty string.
    key_file: str = ""


def allow_tracing() -> None:
    """Let strace attach to this process even if Yama restricts tracing to ancestors."""
    prctl(PTRACER, -1)


def _prepare_server_process() -> None:
    allow_tracing()
    prctl(PARENT_DEATH_SIGNAL, Signals.SIGKILL)  # Leave no server behind if the kit is killed.


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Launcher:
    """Opens stores, and owns the servers that it started for them.

    With ``keeps_objects``, a custom store is constructed only once. A node to which the application gave an
    object also opens that object again after a failure.
    """

    def __init__(self) -> None:
        self._servers: dict[Place, subprocess.Popen[bytes]] = {}
        self.keeps_objects = False
        self._objects: dict[Place, AnyStorage | None] = {}

    def prepare(self, place: Place) -> str | None:
        """Start the store's server unless it is running. Return the node's data directory, if any.

        A store on a server of another process gets no data directory. The node would write its own
        files there, and the kit would mistake them for the store's.
        """
        try:
            if place.command and not _is_listening(place.port):
                self._start(place)
        except OSError as error:
            raise StorageUnavailable(f"cannot start the server: {error}") from error
        is_local = place in self._servers or "://" not in place.url or place.directory in place.url
        return place.directory if is_local else None

    def open(self, place: Place, peer: bytes, *, wait_for_lock: bool = True) -> Store:
        """Open a store, once its server has recovered and has ended the previous client's session."""
        data_dir = self.prepare(place)
        server = self._servers.get(place)
        is_on_server = server is not None or data_dir is None
        keys = read_keys([place.key_file] if place.key_file else [])
        started = time.monotonic()
        while True:
            try:
                with using_keys(keys):
                    store = open_storage(
                        self._target(place, data_dir), peer=peer, data_dir=data_dir
                    )
                    store.shared.fence()  # as a node does; a failure closes the store
                    return store
            except (StorageLocked, StorageUnavailable) as error:
                if isinstance(error, StorageLocked):
                    timeout = _LOCK_TIMEOUT if wait_for_lock and is_on_server else 0
                elif server is not None and server.poll() is None:
                    timeout = _START_TIMEOUT if is_transient(error) else _RECOVERY_TIMEOUT
                else:
                    timeout = 0
                if time.monotonic() - started >= timeout:
                    raise
            time.sleep(_POLL_INTERVAL)  # Only a retry shows either.

    def _target(self, place: Place, data_dir: str | None) -> str | AnyStorage:
        """Return the URL or the object to open."""
        has_wrapper = "+" in place.url.partition(":")[0]  # Only the URL opens the wrapper too.
        if self.keeps_objects and not has_wrapper and place not in self._objects:
            self._objects[place] = instance_for(place.url, Path(data_dir) if data_dir else None)
        kept = self._objects.get(place)
        return place.url if kept is None else kept

    def _start(self, place: Place) -> None:
        if not IS_LINUX:
            raise ConfigError("the kit needs Linux to run a server command; use BackendInContainer")
        # In a directory of its own, the server does not profit from the node's directory syncs.
        files = Path(place.directory, "server")
        if not files.exists():
            files.mkdir(mode=0o700)
            sync_directory(files.parent)
        words = [
            word.replace("{dir}", str(files)).replace("{port}", str(place.port))
            for word in shlex.split(place.command)
        ]
        deadline = time.monotonic() + _START_TIMEOUT
        with tempfile.TemporaryFile() as output:
            server = self._servers[place] = subprocess.Popen(
                words,
                cwd=files,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                preexec_fn=_prepare_server_process,  # noqa: PLW1509  # it takes no lock
            )
            while not _is_listening(place.port):
                if server.poll() is not None or time.monotonic() > deadline:
                    self.stop(place.directory, Signals.SIGKILL)
                    output.seek(max(0, output.tell() - 400))
                    raise StorageUnavailable(
                        f"the server did not listen on port {place.port}; its output ends with "
                        f"{output.read().decode(errors='replace').strip()!r}"
                    )
                time.sleep(_POLL_INTERVAL)  # Nothing signals that a port has opened.

    def stop(self, directory: str | None = None, how: int = Signals.SIGTERM) -> None:
        """Stop the server for a directory, or all servers, with the signal `how`."""
        for place in [each for each in self._servers if directory in {None, each.directory}]:
            server = self._servers.pop(place)
            server.send_signal(how)
            with suppress(subprocess.TimeoutExpired):
                server.wait(_STOP_TIMEOUT)
            server.kill()
            server.wait()
            if _is_listening(place.port):  # The kill rules would pass without killing anything.
                raise ConfigError(
                    f"the server on port {place.port} outlived its command; stop it, and give a "
                    "command that is the server itself and stays in the foreground (in a shell "
                    "script, use exec)"
                )
