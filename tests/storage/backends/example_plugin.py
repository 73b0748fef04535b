"""Install the example backend in ``examples/mosaik-storage-file`` as a third-party package."""

import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from importlib import invalidate_caches
from pathlib import Path

__all__ = ["ALWAYS_COMPACTING", "PACKAGE", "URL", "install", "installed"]

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = ROOT / "examples" / "mosaik-storage-file"
URL = "file://{dir}/store.log"
#: A URL whose store compacts its file before every commit.
ALWAYS_COMPACTING = f"{URL}?compact_at=1&compact_above=0"


def install(site: Path) -> None:
    """Install the package and its metadata into a directory, without network access."""
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-index"]
    command += ["--no-build-isolation", "--disable-pip-version-check", "--target", str(site)]
    subprocess.run([*command, str(PACKAGE)], check=True, capture_output=True, text=True)


@contextmanager
def installed() -> Generator[None]:
    """Make the package importable here and in the processes that the conformance kit starts."""
    with tempfile.TemporaryDirectory() as site:
        install(Path(site))
        sys.path.insert(0, site)
        invalidate_caches()
        try:
            yield
        finally:
            sys.path.remove(site)
