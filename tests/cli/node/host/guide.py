"""The configuration and the health check of the guide to three hosts."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.cli.node.host.supervised import TIMEOUT, Host

GUIDE = Path(__file__).parents[4] / "docs/how-to/deploy.md"


def config_for(root: Path, port: int, ports: list[int]) -> str:
    """Return the guide's file, with local addresses and paths."""
    (config,) = re.findall(r"```toml\n([^`]*?)\[monitoring\]", GUIDE.read_text())
    values = {
        "data_dir": str(root / "data"),
        "listen": f"127.0.0.1:{port}",
        "bootstrap": [f"127.0.0.1:{each}" for each in ports],
        "key_file": str(root.parent / "0/group.key"),
    }
    for name, value in values.items():
        config = re.sub(rf"(?m)^{name} = .*", f"{name} = {json.dumps(value)}", config)
    return str(config)


def wait_until_healthy(host: Host) -> Any:
    command = [
        sys.executable,
        "-m",
        "mosaik",
        "status",
        "--json",
        "--voters=3",
        f"--wait={TIMEOUT}",
    ]
    done = subprocess.run(command, cwd=host.directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
