"""A real S3 server for tests: `rclone serve s3` on loopback."""

import re
import shutil
import subprocess
import threading
from collections.abc import Generator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import pytest

KEY_ID: Final = "test-key-id"
SECRET: Final = "test/secret"


@contextmanager
def serve_s3(root: Path) -> Generator[str]:
    """Serve the directories in `root` as buckets and yield the endpoint, or skip the test."""
    rclone = shutil.which("rclone")
    if find_spec("obstore") is None:
        pytest.skip("obstore is not installed")
    if rclone is None:
        pytest.skip("no S3 server: rclone 1.65 or newer is not on the PATH")
    if " s3 " not in subprocess.check_output([rclone, "serve", "--help"], text=True):
        pytest.skip("no S3 server: this rclone is older than 1.65")
    command = [rclone, "serve", "s3", str(root), "--config=/dev/null", "--addr=127.0.0.1:0"]
    command.append(f"--auth-key={KEY_ID},{SECRET}")
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        assert server.stderr is not None
        drain = threading.Thread(target=server.stderr.read)
        try:
            matches = (re.search(r"http://127\.0\.0\.1:\d+", line) for line in server.stderr)
            started = next(filter(None, matches), None)
            assert started is not None, "rclone exited before it listened"
            drain.start()
            yield started[0]
        finally:
            server.kill()
            if drain.is_alive():
                drain.join()


def s3_url(endpoint: str, location: str, secret: str = SECRET) -> str:
    """Return the URL of `bucket/prefix` on the server."""
    return f"s3://{KEY_ID}:{secret.replace('/', '%2F')}@{location}?endpoint={endpoint}"
