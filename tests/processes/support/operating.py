"""Runs an operator's commands against node processes."""

import asyncio
import json
import sys
from typing import Any


async def mosaik(*arguments: str, status: int = 0) -> Any:
    """Run a command with ``--json``. Return its parsed output, or its error text if it is expected to
    fail.
    """
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "mosaik",
        *arguments,
        "--json",
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    output, errors = await process.communicate()
    assert process.returncode == status, errors.decode()
    return errors.decode() if status else json.loads(output)
