"""The tests of the example applications pass when they are run as each README says."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.docs.pages import DOCS, ROOT, files


@pytest.mark.campaign
@pytest.mark.timeout(1000)
@pytest.mark.parametrize(
    ("example", "modules"),
    [
        ("replicated-sqlite", []),
        ("orders", ["fastapi", "uvicorn", "httpx", "django", "gunicorn"]),
        ("job-queue", ["fastapi", "uvicorn", "httpx", "celery", "redis"]),
        ("order-book", ["lmdb", "rocksdict", "hypothesis"]),
    ],
    ids=["replicated-sqlite", "orders", "job-queue", "order-book"],
)
def test_example_passes_its_tests(tmp_path: Path, example: str, modules: list[str]) -> None:
    for module in modules:
        if find_spec(module) is None:
            pytest.skip(f"{module} is not installed")
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path}"]
    with subprocess.Popen(
        command,
        cwd=ROOT / "examples" / example,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as process:
        try:
            output, _ = process.communicate(timeout=900)
        finally:
            with suppress(ProcessLookupError):  # After a timeout, its nodes are still running.
                os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, output
    if skipped := [line for line in output.splitlines() if line.startswith("SKIPPED")]:
        pytest.skip("; ".join(skipped))


def test_web_service_guides_show_the_files_of_their_example() -> None:
    shown = files(DOCS / "how-to" / "build-a-web-service.md")
    shown["django_site.py"] = files(DOCS / "how-to" / "run-in-your-server.md")["django_site.py"]
    shown |= files(DOCS / "how-to" / "upgrade-an-application.md")
    del shown["test_upgrade.py"]  # It belongs to no example.
    assert {"shop.py", "django_site.py", "release-2.patch"} <= shown.keys()
    for name, text in shown.items():
        assert text.rstrip() == (ROOT / "examples" / "orders" / name).read_text().rstrip()
