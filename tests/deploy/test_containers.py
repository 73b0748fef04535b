"""The commands, environment, volumes and probes of the container files, run as processes."""

import json
import shlex
import shutil
import stat
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from mosaik import GroupKey
from tests.deploy.hosts import DEPLOY, Host, machines, wait_for

pytestmark = pytest.mark.slow

HEALTHY: Final = ["mosaik", "status", "--wait", "120", "--voters", "3"]


class Image:
    """The settings in the last stage of the Dockerfile."""

    def __init__(self) -> None:
        text = (DEPLOY / "docker" / "Dockerfile").read_text().replace("\\\n", "")
        lines = text.rpartition("\nFROM ")[2].splitlines()
        stage = {word: rest for word, _, rest in (line.partition(" ") for line in lines)}
        self.user = int(stage["USER"].partition(":")[0])
        self.environment = dict(each.split("=", 1) for each in shlex.split(stage["ENV"]))
        self.entrypoint: list[str] = json.loads(stage["ENTRYPOINT"])
        self.command: list[str] = json.loads(stage["CMD"])
        self.healthcheck: list[str] = json.loads(stage["HEALTHCHECK"].partition(" CMD ")[2])
        self.create_directories = shlex.split(stage["RUN"].rpartition("&&")[2])
        assert self.user != 0


def test_compose_services_form_a_healthy_cluster(tmp_path: Path) -> None:
    image = Image()
    services = yaml.safe_load((DEPLOY / "docker" / "compose.yaml").read_text())["services"]
    job = services.pop("key")
    with machines(len(services), tmp_path, image.user) as hosts:
        named = list(zip(services, hosts, strict=True))
        hosts[0].publish_names(named)
        hosts[0].run(image.create_directories, {}, as_root=True)
        for _ in range(2):  # every `up` runs it
            hosts[0].run([*job["entrypoint"], *job["command"]], image.environment)
        (key_volume,) = job["volumes"]
        key_directory = key_volume.partition(":")[2]
        environments: list[dict[str, str]] = []
        for name, host in named:
            assert f"{key_volume}:ro" in services[name]["volumes"]
            if host is not hosts[0]:
                host.run(image.create_directories, {}, as_root=True)
                source = hosts[0].path(key_directory)
                host.run(["cp", "-aT", str(source), key_directory], {}, as_root=True)
            environments.append(image.environment | services[name]["environment"])
        assert hosts[0].attempt(image.healthcheck, {})[0] == 1
        for host, environment in zip(hosts, environments, strict=True):
            host.start([*image.entrypoint, *image.command], environment)
        hosts[0].run(HEALTHY, environments[0])
        for name, host in named:
            host.run(image.healthcheck, {})
            (published,) = services[name]["ports"]
            assert host.answers(int(published.rpartition(":")[2]), "/")
        for name, host in named:
            host.stop(float(services[name]["stop_grace_period"].removesuffix("s")))


class StatefulSet:
    """Does for the manifest what the kubelet and the cluster's DNS would."""

    def __init__(self, image: Image) -> None:
        documents = yaml.safe_load_all((DEPLOY / "kubernetes" / "mosaik.yaml").read_text())
        objects: dict[str, Any] = {each["kind"]: each for each in documents}
        self.service, self.spec = objects["Service"], objects["StatefulSet"]["spec"]
        self.pod = self.spec["template"]["spec"]
        (self.container,) = self.pod["containers"]
        labels = self.spec["template"]["metadata"]["labels"]
        assert self.service["spec"]["selector"] == labels
        assert objects["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"] == labels
        self.mounts = {each["name"]: each["mountPath"] for each in self.container["volumeMounts"]}
        self.command = [*image.entrypoint, *image.command]
        self.environment = image.environment | {
            each["name"]: each["value"] for each in self.container["env"]
        }
        # What a pod gets with service links, if there are services named mosaik and mosaik-monitoring.
        for prefix in ("MOSAIK", "MOSAIK_MONITORING"):
            self.environment |= {
                f"{prefix}_SERVICE_HOST": "10.96.0.7",
                f"{prefix}_SERVICE_PORT": "4433",
                f"{prefix}_PORT": "tcp://10.96.0.7:4433",
                f"{prefix}_PORT_4433_TCP_ADDR": "10.96.0.7",
            }
        self._key = GroupKey.generate()

    def publish(self, hosts: list[Host]) -> None:
        """Make the service's name resolve to the pods, none of which is ready yet."""
        assert self.service["spec"]["clusterIP"] == "None"
        assert self.service["spec"]["publishNotReadyAddresses"]
        hosts[0].publish_names([(self.service["metadata"]["name"], host) for host in hosts])

    def start(self, host: Host) -> None:
        group = self.pod["securityContext"]["fsGroup"]
        assert group == host.user, "the group that the test's processes have"
        (secret,) = [each["secret"] for each in self.pod["volumes"] if "secret" in each]
        key = f"{self.mounts['key']}/group.key"
        host.make_directory(f"{self.mounts['key']}/..data", 0, group, 0o755)
        self._key.write_file(host.path(key).parent / "..data" / "group.key")
        host.path(key).unlink(missing_ok=True)
        host.path(key).symlink_to("..data/group.key")
        host.set_access(key, 0, group, secret.get("defaultMode", 0o644) | 0o440)

        # fsGroup gives the group access to everything on the volume, including the node's own key.
        data = self.mounts["data"]
        host.make_directory(data, 0, group, 0o2775)
        for path in host.path(data).rglob("*"):
            path.chmod(path.stat().st_mode | (stat.S_ISGID | 0o770 if path.is_dir() else 0o660))
        host.start(self.command, self.environment)

    def passes(self, probe: str, host: Host) -> bool:
        request = self.container[probe]["httpGet"]
        ports = {each["name"]: each["containerPort"] for each in self.container["ports"]}
        return host.answers(ports[request["port"]], request["path"])

    def members(self, host: Host) -> dict[str, str]:
        """Wait until the group is healthy, and return each member's store by its peer id."""
        report = json.loads(host.run([*HEALTHY, "--json"], self.environment))
        return {each["peer"]: each["store"] for each in report["members"]}


def test_stateful_set_keeps_its_members_when_all_pods_change_address(tmp_path: Path) -> None:
    pods = StatefulSet(Image())
    count, user = pods.spec["replicas"], pods.pod["securityContext"]["runAsUser"]
    with machines(2 * count, tmp_path, user) as hosts:
        before, after = hosts[:count], hosts[count:]
        pods.publish(before[:1])
        pods.start(before[0])
        wait_for(partial(pods.passes, "startupProbe", before[0]))
        assert pods.passes("livenessProbe", before[0])
        assert not pods.passes("readinessProbe", before[0])
        assert pods.spec["podManagementPolicy"] == "Parallel", "or no further pod would start"
        pods.publish(before)
        for host in before[1:]:
            pods.start(host)
        for host in before:
            wait_for(partial(pods.passes, "readinessProbe", host))
        members = pods.members(before[0])
        before[0].run(["mosaik", "kv", "put", "color", "blue"], pods.environment)

        for old, new in zip(before, after, strict=True):
            old.stop(pods.pod["terminationGracePeriodSeconds"])
            shutil.move(old.path(pods.mounts["data"]), new.path(pods.mounts["data"]))
        pods.publish(after)
        for host in after:
            pods.start(host)
        assert pods.members(after[0]) == members
        assert after[0].run(["mosaik", "kv", "get", "color"], pods.environment).strip() == "blue"
