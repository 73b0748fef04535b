"""A namespace of the tests' own, on the Kubernetes cluster that the environment names."""

import json
import os
import secrets
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

CONTEXT: Final = "MOSAIK_TEST_KUBERNETES_CONTEXT"


def require_variable(name: str, meaning: str) -> str:
    """Return the value of an environment variable, or skip the test."""
    if not (value := os.environ.get(name)):
        pytest.skip(f"{name} does not name {meaning}")
    return value


def poll(condition: Callable[[], object], within: float = 300) -> None:
    """Wait for a condition that is costly to check."""
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold in time"
        time.sleep(2)


class Namespace:
    """A shell in `directory`, in which `kubectl` means this context and this namespace."""

    def __init__(self, directory: Path, kubectl: str, context: str) -> None:
        self.name = f"mosaik-test-{secrets.token_hex(6)}"
        self.directory = directory
        command = shlex.join([kubectl, "--context", context, "--namespace", self.name])
        wrapper = directory / "bin" / "kubectl"
        wrapper.parent.mkdir()
        wrapper.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        wrapper.chmod(0o700)
        self._environment = os.environ | {"PATH": f"{wrapper.parent}:{os.environ['PATH']}"}

    def attempt(self, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", line],
            cwd=self.directory,
            env=self._environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, line: str, **variables: str) -> str:
        """Run a command that must succeed, and return its standard output."""
        done = self.attempt(line, **variables)
        assert done.returncode == 0, f"{line}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def follow(self, block: list[str], **variables: str) -> None:
        """Run the commands of a page, and print them with their output."""
        for line in block:
            print(time.strftime("%X"), "$", line, flush=True)
            print(self.run(line, **variables), end="", flush=True)

    def create(self, *objects: Any) -> None:
        document = {"apiVersion": "v1", "kind": "List", "items": objects}
        (self.directory / "objects.json").write_text(json.dumps(document))
        self.run("kubectl create -f objects.json")

    def pods(self) -> dict[str, Any]:
        items = json.loads(self.run("kubectl get pods -o json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in items}


@contextmanager
def own_namespace(directory: Path) -> Generator[Namespace]:
    """Create a namespace, and delete it afterwards. Skip the test unless a context is named."""
    context = require_variable(CONTEXT, "the context of a cluster for tests")
    kubectl = shutil.which("kubectl")
    if kubectl is None:
        pytest.skip("the kubectl command is not installed")
    namespace = Namespace(directory, kubectl, context)
    name = namespace.name
    namespace.run(f"kubectl create namespace {name}")
    try:
        namespace.run(
            f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted"
        )
        yield namespace
    finally:
        state = "kubectl get pods,pvc -o wide; kubectl logs -l app.kubernetes.io/name --prefix"
        print(namespace.attempt(state).stdout)
        namespace.run(f"kubectl delete namespace {name} --timeout 5m")
