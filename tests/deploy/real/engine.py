"""The Docker engine that the `docker` command finds."""

import shutil
import subprocess

import pytest


def require_engine(*plugins: str) -> None:
    """Skip the test, with the client's own message, unless an engine and the plugins answer."""
    if shutil.which("docker") is None:
        pytest.skip("the docker command is not installed")
    for command in (["docker", "version"], *(["docker", each, "version"] for each in plugins)):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            pytest.skip(f"`{' '.join(command)}` failed: {done.stderr.strip()}")


def docker(*arguments: str) -> str:
    """Run a command that must succeed, and return its standard output."""
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"docker {' '.join(arguments)}:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def logs(container: str) -> str:
    """Return all that a container has written."""
    command = ["docker", "logs", container]
    return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)
