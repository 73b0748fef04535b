"""The program of a template: it imports mosaik once, and then forks one node after another.

`mosaik.testing.processes.forked` starts this program, and has the theory of operation. The arguments are the
id of the test process and the file of its package `mosaik`. Standard input is a socket to that process.
"""

import gc
import json
import multiprocessing
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module, invalidate_caches
from importlib.machinery import PathFinder
from typing import Final

import mosaik
from mosaik._system.processes import exit_with_parent
from mosaik.storage import location

assert sys.platform == "linux"

#: What nearly every node imports.
_MODULES: Final = (
    "mosaik.client.client",
    "mosaik.cli.app",
    "mosaik.cli.node.run",
    "mosaik.groups.manager",
    "mosaik.machines.machine.base",
    "mosaik.machines.machine.evaluation.queries",
    "mosaik.storage.backends.sqlite.store",
    "mosaik.testing.checks.agreement",
    "mosaik.testing.faults",
    "email.parser",
    "encodings.idna",
    "uvloop",
)
#: Signals that reach a whole process group, as at Ctrl-C. The template must survive them to report how its
#: node has reacted.
_GROUP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
#: The maximum size of a request, in bytes.
_MAX_REQUEST: Final = 1 << 18


def _can_fork() -> bool:
    """Return False if a fork would lose a thread or a tracer, or would inherit code of the application."""
    if len(os.listdir("/proc/self/task")) > 1 or sys.gettrace() or sys.getprofile():
        return False
    # The application's files may have changed since the last node.
    invalidate_caches()
    directories = [os.getcwd(), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    loaded = {name for name in sys.modules if "." not in name} - {"mosaik", "__main__"}
    found = (PathFinder.find_spec(name, directories) for name in {*loaded, "sitecustomize"})
    return not any(spec and spec.origin for spec in found)


def _serve() -> None:
    """Fork a node for each request, and report its id and then its exit status. Return only in a node."""
    template = os.getpid()
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _GROUP_SIGNALS)
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, streams, _, _ = socket.recv_fds(channel, _MAX_REQUEST, 3)
            if not request or not _can_fork():
                sys.exit()
            gc.freeze()  # A collection in the node would copy every page of the template.
            if (node := os.fork()) == 0:
                break
            for stream in streams:
                os.close(stream)
            channel.send(b"%d" % node)
            channel.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(node, 0)[1]))
    exit_with_parent(template)
    for target, stream in enumerate(streams):
        os.dup2(stream, target)
        os.close(stream)
    arguments, variables = json.loads(request)
    sys.argv[1:] = [*arguments, "--parent", str(template)]  # The last `--parent` counts.
    os.environ.update(variables)
    # These two keys are drawn at import. The module `random` and OpenSSL reseed themselves after a fork.
    multiprocessing.current_process().authkey = os.urandom(32)
    location.__dict__["_PROCESS_KEY"] = os.urandom(16)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _main(parent: str, package: str) -> None:
    if package != mosaik.__file__:  # The nodes are to run another release.
        return
    exit_with_parent(int(parent))
    for name in _MODULES:
        # uvloop is optional, and a node reports any other failure itself.
        with suppress(ImportError):
            import_module(name)
    sys.stdout.flush()  # If a hook has printed something, this fails, because the pipe has no reader.
    _serve()
    runpy.run_module("mosaik", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main(*sys.argv[1:])
