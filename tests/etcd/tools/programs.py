"""Finds and runs the programs of other projects."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import httpx
import pytest

from tests.landing import ROOT

#: Where `make test-etcd` installs the clients that cannot share the tests' environment.
CLIENTS: Final = ROOT / ".mosaik" / "etcd-clients"
_INSTALL: Final = {
    "etcd": "apt install etcd-server",
    "etcdctl": "apt install etcd-client",
    "initdb": "apt install postgresql",
    "patroni": "make test-etcd installs it",
    "npm": "apt install npm",
    "kube-apiserver": "conda install -c conda-forge kubernetes-server",
}
# Debian keeps PostgreSQL's server programs off the path.
_PATH: Final = os.pathsep.join(
    [
        os.environ.get("PATH", os.defpath),
        str(CLIENTS / "bin"),
        *map(str, Path("/usr/lib/postgresql").glob("*/bin")),
    ]
)
#: Without the user's proxies and `ETCDCTL_` settings.
ENVIRON: Final = {"PATH": _PATH, "ETCDCTL_API": "3"}


def needs(program: str) -> pytest.MarkDecorator:
    """Skip a test if a program is missing, and say how to install it."""
    missing = shutil.which(program, path=_PATH) is None
    return pytest.mark.skipif(missing, reason=f"{program} is not on the path: {_INSTALL[program]}")


@asynccontextmanager
async def running(
    log: Path, *command: str, **options: Any
) -> AsyncGenerator[asyncio.subprocess.Process]:
    """Run a program in the background. If the block fails, show the end of the program's output."""
    with log.open("ab") as output:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=output, stderr=output, cwd=log.parent, env=ENVIRON, **options
        )
    try:
        yield process
    except Exception as error:
        error.add_note(f"{log.name} ends with:\n{log.read_text(errors='replace')[-3000:]}")
        raise
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def output_of(*command: str, stdin: str = "", **options: Any) -> str:
    """Run a program to its end, and return what it printed. It must succeed."""
    options = {"env": ENVIRON, "input": stdin, "timeout": 120, **options}
    done = await asyncio.to_thread(
        lambda: subprocess.run(command, capture_output=True, text=True, **options)
    )
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"
    return str(done.stdout)


async def eventually(check: Callable[[], Awaitable[object]], within: float = 120) -> None:
    """Poll a program that has no events. A refused connection means that it is not ready."""
    async with asyncio.timeout(within):
        while True:
            try:
                if await check():
                    return
            except httpx.TransportError:
                pass
            await asyncio.sleep(0.25)
