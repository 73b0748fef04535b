"""The files in deploy/, and the workflows for GitHub, pass the validators that are installed."""

import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml
from packaging.requirements import Requirement

from mosaik import __version__
from tests.deploy.hosts import DEPLOY, require_program
from tests.deploy.real.namespace import CONTEXT, own_namespace
from tests.docs.pages import ROOT

VALIDATORS = {
    "actionlint": ["../.github/workflows/ci.yml", "../.github/workflows/audit.yml"],
    "hadolint": ["docker/Dockerfile", "orders/Dockerfile"],
    "docker-compose": ["-f", "docker/compose.yaml", "config", "--quiet"],
    "kubectl": ["kustomize", "orders"],  # It contacts no cluster.
    "kubernetes-validate": ["--strict", "--quiet", "kubernetes/mosaik.yaml"],
    # The exposure is on a scale from 0 to 100. A unit without hardening has about 90.
    "systemd-analyze": ["security", "--offline=true", "--threshold=20", "systemd/mosaik.service"],
}
#: The option that prints only a program's own version, and the versions that lack today's syntax, as
#: those of Debian 12 do.
TOO_OLD = {"docker-compose": ("--short", r"^1\."), "kubectl": ("--client", r"v1\.(1\d|20)\.")}


@pytest.mark.slow
@pytest.mark.parametrize("program", VALIDATORS)
def test_validator_accepts_its_file(program: str) -> None:
    require_program(program)
    if program in TOO_OLD:
        option, old = TOO_OLD[program]
        if re.search(old, subprocess.check_output([program, "version", option], text=True)):
            pytest.skip(f"this {program} is older than the format of its file")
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
    assert copied == {"pyproject.toml", "constraints.txt", *needed, *wheel["force-include"]}
    (extras,) = re.findall(r"^ARG EXTRAS=(.+)$", text, re.MULTILINE)
    assert set(extras.split(",")) <= project["optional-dependencies"].keys()
    assert f"image: mosaik:{__version__} " in (DEPLOY / "kubernetes" / "mosaik.yaml").read_text()
    assert f"FROM mosaik:{__version__}\n" in (DEPLOY / "orders" / "Dockerfile").read_text()


def locked_packages() -> set[str]:
    return set(re.findall(r"^([\w-]+)==", (ROOT / "constraints.txt").read_text(), re.MULTILINE))


@pytest.mark.parametrize(
    ("image", "lock"), [("docker", "constraints.txt"), ("orders", "/opt/mosaik/constraints.txt")]
)
def test_image_installs_only_locked_versions(image: str, lock: str) -> None:
    text = (DEPLOY / image / "Dockerfile").read_text().replace("\\\n", "")
    commands = re.findall(r"pip install ([^&\n]+)", text)
    assert commands
    for command in commands:
        assert f"--constraint {lock} " in command
        for package in shlex.split(re.sub(r"--\S*constraint \S+|--\S+", "", command)):
            if package.startswith("."):
                assert f"--build-constraint {lock} " in command
            else:
                assert package in locked_packages()


def test_base_image_keeps_the_lock_for_the_images_that_build_on_it() -> None:
    text = (DEPLOY / "docker" / "Dockerfile").read_text()
    assert "cp constraints.txt /opt/mosaik/constraints.txt\n" in text
    assert "COPY --from=build /opt/mosaik /opt/mosaik\n" in text


def test_audit_of_the_lock_runs_on_a_schedule_and_outside_the_gate() -> None:
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "audit.yml").read_text())
    triggers = workflow[True]  # YAML 1.1 reads the key `on` as a boolean.
    assert triggers["schedule"]
    assert "constraints.txt" in triggers["pull_request"]["paths"]
    command = workflow["jobs"]["audit"]["steps"][-1]["run"]
    assert re.search(r"pip_audit .*--requirement constraints\.txt", command)
    assert "audit" not in (ROOT / ".ci" / "run").read_text()


@pytest.mark.parametrize(
    ("package", "last_affected", "advisory"),
    [
        ("cryptography", "49.0.0", "CVE-2026-69247"),
        ("pyarrow", "23.0.0", "CVE-2026-25087"),
        ("pymysql", "1.2.3", "GHSA-m75w-33c4-7v8q"),
        ("starlette", "1.3.0", "CVE-2026-54283"),
    ],
)
def test_lower_bound_excludes_a_version_with_an_advisory(
    package: str, last_affected: str, advisory: str
) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    lists = [project["dependencies"], *project["optional-dependencies"].values()]
    declared = [Requirement(text) for each in lists for text in each]
    admits = {last_affected in each.specifier for each in declared if each.name == package}
    assert admits == {False}, advisory


def admitted_sources(policy: Any, port: int, name: str, *, has_ranges: bool) -> list[Any]:
    """Return the sources that a NetworkPolicy lets reach a TCP port. "any" stands for every source."""

    def matches(entry: Any) -> bool:
        first = entry.get("port")
        if entry["protocol"] != "TCP":
            return False
        if has_ranges and "endPort" in entry:
            return bool(first <= port <= entry["endPort"])
        return first in (None, port, name)

    rules = [it for it in policy["ingress"] if "ports" not in it or any(map(matches, it["ports"]))]
    return [source for rule in rules for source in rule.get("from") or ["any"]]


@pytest.mark.parametrize("has_ranges", [True, False])
def test_network_policy_restricts_only_the_monitoring_port(has_ranges: bool) -> None:
    documents = yaml.safe_load_all((DEPLOY / "kubernetes" / "mosaik.yaml").read_text())
    specs = {each["kind"]: each["spec"] for each in documents}
    policy, pod = specs["NetworkPolicy"], specs["StatefulSet"]["template"]
    overlay = yaml.safe_load((DEPLOY / "orders" / "statefulset.yaml").read_text())
    containers = [*pod["spec"]["containers"], *overlay["spec"]["template"]["spec"]["containers"]]
    ports = {it["name"]: it["containerPort"] for each in containers for it in each["ports"]}
    if has_ranges:
        ports |= {"etcd": 2379, "below": ports["monitoring"] - 1, "above": ports["monitoring"] + 1}
    assert policy["podSelector"]["matchLabels"] == pod["metadata"]["labels"]
    assert policy["policyTypes"] == ["Ingress"], (
        "the members must reach each other and their backup"
    )
    sources = {
        name: admitted_sources(policy, port, name, has_ranges=has_ranges)
        for name, port in ports.items()
    }
    namespace = {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}
    assert sources.pop("monitoring") == [{"namespaceSelector": namespace}]
    assert sources == {name: ["any"] for name in sources}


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
