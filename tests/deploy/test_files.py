"""The files in deploy/, and the workflow for GitHub, pass the validators that are installed."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

from mosaik import __version__
from tests.deploy.hosts import DEPLOY, require_program
from tests.deploy.real.namespace import CONTEXT, own_namespace
from tests.docs.pages import ROOT

VALIDATORS = {
    "actionlint": ["../.github/workflows/ci.yml"],
    "hadolint": ["docker/Dockerfile", "orders/Dockerfile"],
    "docker-compose": ["-f", "docker/compose.yaml", "config", "--quiet"],
    "kubectl": ["kustomize", "orders"],  # It contacts no cluster.
    "kubernetes-validate": ["--strict", "--quiet", "kubernetes/mosaik.yaml"],
    # The exposure is on a scale from 0 to 100. A unit without hardening has about 90.
    "systemd-analyze": ["security", "--offline=true", "--threshold=20", "systemd/mosaik.service"],
}


@pytest.mark.parametrize("program", VALIDATORS)
def test_validator_accepts_its_file(program: str) -> None:
    require_program(program)
    subprocess.run([program, *VALIDATORS[program]], cwd=DEPLOY, check=True)


def test_systemd_has_no_warning_about_the_unit(tmp_path: Path) -> None:
    require_program("systemd-analyze")
    text = (DEPLOY / "systemd" / "mosaik.service").read_text()
    unit = tmp_path / "mosaik.service"
    unit.write_text(text.replace("/opt/mosaik/bin", str(Path(sys.executable).parent)))
    result = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, check=True
    )
    assert unit.name not in result.stderr, "an unknown setting is only a warning"


def test_image_is_built_from_existing_files_and_extras() -> None:
    text = (DEPLOY / "docker" / "Dockerfile").read_text()
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project, wheel = pyproject["project"], pyproject["tool"]["hatch"]["build"]["targets"]["wheel"]
    copied = {
        name
        for line in re.findall(r"^COPY (\w.*) \S+$", text, re.MULTILINE)
        for name in line.split()
    }
    needed = [project["readme"], *project["license-files"], *wheel["packages"]]
    assert copied == {"pyproject.toml", *needed, *wheel["force-include"]}
    (extras,) = re.findall(r"^ARG EXTRAS=(.+)$", text, re.MULTILINE)
    assert set(extras.split(",")) <= project["optional-dependencies"].keys()
    assert f"image: mosaik:{__version__} " in (DEPLOY / "kubernetes" / "mosaik.yaml").read_text()
    assert f"FROM mosaik:{__version__}\n" in (DEPLOY / "orders" / "Dockerfile").read_text()


def test_manifest_leaves_the_command_to_the_image() -> None:
    *_, members = yaml.safe_load_all((DEPLOY / "kubernetes" / "mosaik.yaml").read_text())
    (container,) = members["spec"]["template"]["spec"]["containers"]
    assert not container.keys() & {"command", "args"}


def test_cluster_tests_skip_unless_a_context_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(CONTEXT, raising=False)
    with pytest.raises(pytest.skip.Exception, match=CONTEXT), own_namespace(tmp_path):
        pass
