"""The overlay deploy/orders on a real Kubernetes cluster. `make test-deploy` runs this file.

The commands are those of the guide and the runbook. Each test unpacks all console blocks of its
sections, so a new block fails it until it is run too. CONTRIBUTING.md says what the cluster needs.

The service takes orders that are never repeated, and each confirmed one must stay. Each release is mounted
over the image's code.
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.deploy.hosts import DEPLOY
from tests.deploy.real.namespace import Namespace, own_namespace, poll, require_variable
from tests.docs.pages import DOCS, ROOT, procedure, section_commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

HERE: Final = Path(__file__).parent
EXAMPLE: Final = ROOT / "examples" / "orders"
OVERLAY: Final = "deploy/orders"
BACKUP: Final = "s3://backups/orders?endpoint=http://s3"
S3_ENV: Final = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=secret\nAWS_REGION=us-east-1\n"
#: The member is ready long before the web server fails.
BROKEN: Final = "import time\ntime.sleep(20)\nraise RuntimeError('this release cannot start')\n"


class Site:
    """The order service in a namespace, with a copy of deploy/ that the test edits.

    A release is a ConfigMap that is mounted over the image's code, so one image serves for all.
    """

    def __init__(self, namespace: Namespace, image: str) -> None:
        self.shell = namespace
        self.code = namespace.directory / OVERLAY / "code"
        self.settings = {"MOSAIK_BACKUP__URL": BACKUP}
        self.replicas = 3
        self._image = image
        shutil.copytree(DEPLOY, namespace.directory / "deploy")
        self.code.mkdir()
        self.reset_code()

    def reset_code(self) -> None:
        for name in ("shop.py", "api.py"):
            shutil.copy(EXAMPLE / name, self.code)

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.code / name).read_text()
        assert old in text
        (self.code / name).write_text(text.replace(old, new, 1))

    def break_web_server(self) -> None:
        self.edit("api.py", "member = ", f"{BROKEN}member = ")

    def follow(self, block: list[str], **variables: str) -> None:
        """Write the overlay with the current settings, and run the commands."""
        container = {
            "name": "node",
            "env": [{"name": name, "value": value} for name, value in self.settings.items()],
            "volumeMounts": [{"name": "code", "mountPath": "/app"}],
        }
        pod = {
            "containers": [container],
            "volumes": [{"name": "code", "configMap": {"name": "code"}}],
        }
        patch = {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": "mosaik"},
            "spec": {"replicas": self.replicas, "template": {"spec": pod}},
        }
        overlay = yaml.safe_load((ROOT / OVERLAY / "kustomization.yaml").read_text())
        name, _, tag = self._image.rpartition(":")
        overlay["images"][0] |= {"newName": name, "newTag": tag}
        overlay["patches"].append({"patch": json.dumps(patch)})
        overlay["configMapGenerator"] = [{"name": "code", "files": ["code/shop.py", "code/api.py"]}]
        (self.code.parent / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
        self.shell.follow(block, OVERLAY=OVERLAY, **variables)

    def deploy(self) -> None:
        surroundings = (HERE / "surroundings.yaml").read_text().replace("ORDERS_IMAGE", self._image)
        self.shell.run(
            'kubectl create configmap customers --from-file="$FILE"',
            FILE=str(HERE / "customers.py"),
        )
        # A pod is refused until the namespace has its service account.
        poll(lambda: self.shell.attempt("kubectl get serviceaccount default").returncode == 0)
        self.shell.create(*yaml.safe_load_all(surroundings))
        self.shell.run("kubectl wait pod surroundings --for condition=Ready --timeout 10m")
        self.shell.run("mosaik key generate group.key")
        (self.shell.directory / "s3.env").write_text(S3_ENV)
        guide = DOCS / "how-to" / "deploy.md"
        (deploy,) = section_commands(guide, "Run your application on Kubernetes")
        self.follow(deploy)
        self.take_orders()

    def ask_customers(self, path: str) -> Any:
        program = f"import urllib.request as r; print(r.urlopen('http://127.0.0.1:8000/{path}').read().decode())"
        line = 'kubectl exec surroundings -c customers -- python -c "$PROGRAM"'
        return json.loads(self.shell.run(line, PROGRAM=program))

    def take_orders(self, count: int = 20) -> list[str]:
        """Wait for `count` more orders, and return their items."""
        start = len(self.ask_customers("resume")["confirmed"])
        poll(lambda: len(self.ask_customers("report")["confirmed"]) >= start + count)
        return [order["item"] for order in self.ask_customers("report")["confirmed"][start:]]

    def audit(self, *, may_have_failed: bool = False) -> Any:
        """Pause the customers, and check that each confirmed order is stored as it was confirmed."""
        report = self.ask_customers("audit")
        confirmed, stored = (
            sorted((it["number"], it["customer"], it["item"]) for it in report[name])
            for name in ("confirmed", "stored")
        )
        failures = report["failures"]
        print(f"{len(confirmed)} orders, {len(failures)} failed, slowest {report['slowest']:.1f} s")
        if may_have_failed:
            assert set(confirmed) <= set(stored)
        else:
            assert failures == []
            assert confirmed == stored
        return report

    def check(self, *, may_have_failed: bool = False) -> None:
        """End a procedure with the runbook's check and an audit. The customers then go on."""
        poll(lambda: len(self.ready()) == self.replicas)
        (check,) = procedure("On Kubernetes")
        self.follow(check)
        self.take_orders()
        self.audit(may_have_failed=may_have_failed)
        self.ask_customers("resume")

    def status(self) -> Any:
        return json.loads(self.shell.run("kubectl exec mosaik-1 -- mosaik status --json"))

    def peers(self) -> set[str]:
        return {member["peer"] for member in self.status()["members"]}

    def ready(self) -> set[str]:
        return {
            name
            for name, pod in self.shell.pods().items()
            if name.startswith("mosaik-") and "deletionTimestamp" not in pod["metadata"]
            for condition in pod["status"].get("conditions", [])
            if (condition["type"], condition["status"]) == ("Ready", "True")
        }

    def identities(self, *names: str) -> list[str]:
        pods = self.shell.pods()
        return [pods[name]["metadata"]["uid"] for name in names]

    def has_logged(self, pod: str, text: str) -> bool:
        """Return True if the pod's container has written the text, and has been restarted."""
        return text in self.shell.attempt(f"kubectl logs {pod} --previous").stdout


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    image = require_variable("MOSAIK_TEST_KUBERNETES_IMAGE", "the image of deploy/orders")
    with own_namespace(tmp_path) as namespace:
        site = Site(namespace, image)
        site.deploy()
        yield site


def roll_back_a_canary(site: Site) -> None:
    begin, take_back, end = procedure("Try a canary")
    others = site.identities("mosaik-0", "mosaik-1")
    # The new attribute makes the schema differ from the recorded one. The capitals are its bug.
    site.edit("shop.py", "    sent: int = 0\n", "    sent: int = 0\n    returned: int = 0\n")
    numbering = "        self.last_number += 1\n"
    site.edit("shop.py", numbering, f"{numbering}        new = NewOrder(item=new.item.upper())\n")
    site.follow(begin)
    site.take_orders(4)  # Some were in flight during the transfer.
    assert all(item.isupper() for item in site.take_orders(40))
    site.reset_code()
    site.follow(take_back)
    site.take_orders(4)
    assert all(item.islower() for item in site.take_orders())
    site.follow(end)
    site.check()
    assert site.identities("mosaik-0", "mosaik-1") == others


def take_back_a_broken_release(site: Site) -> None:
    (*start, _wait), take_back = procedure("Roll out a change")
    others = site.identities("mosaik-0", "mosaik-1")
    site.break_web_server()
    site.follow(start)
    poll(lambda: site.has_logged("mosaik-2", "this release cannot start"))
    site.take_orders(150)  # Its second start fails meanwhile.
    assert site.ready() == {"mosaik-0", "mosaik-1"}
    site.reset_code()
    site.follow(take_back)
    site.check()
    assert site.identities("mosaik-0", "mosaik-1") == others


def roll_out_release_2(site: Site) -> None:
    roll_out, _ = procedure("Roll out a change")
    patch = str(EXAMPLE / "release-2.patch")
    site.shell.run(f'patch -p1 -d {OVERLAY}/code < "$PATCH"', PATCH=patch)
    site.follow(roll_out)
    site.check()
    assert site.status()["machine_version"] == 2


def change_the_backend(site: Site) -> None:
    roll_out, _ = procedure("Roll out a change")
    peers = site.peers()
    site.settings |= {"MOSAIK_STORAGE__URL": "lmdb", "MOSAIK_STORAGE__MOVE_FROM": "sqlite"}
    site.follow(roll_out)
    site.check()
    backends = {member["peer"]: member["backend"] for member in site.status()["members"]}
    assert backends == dict.fromkeys(peers, "lmdb")


def lose_all_volumes_and_restore(site: Site) -> None:
    stop, restore, release = procedure("Restore on Kubernetes")
    site.audit()
    index = site.status()["commit_index"]
    poll(lambda: (site.status()["backup"]["recovery_index"] or 0) >= index)
    site.shell.run("kubectl delete pvc --all --wait=false")
    site.shell.run("kubectl delete pod mosaik-0 mosaik-1 mosaik-2")
    poll(lambda: site.has_logged("mosaik-0", "already holds a backup"))
    assert not site.ready()
    site.follow(stop)
    site.follow(restore, BACKUP=BACKUP)
    site.follow(release)
    site.check()
    numbers = {order["number"] for order in site.audit()["confirmed"]}
    poll(lambda: numbers == set(site.ask_customers("report")["delivered"]))


def test_releases_and_a_restore_fail_no_request_and_lose_no_order(site: Site) -> None:
    roll_back_a_canary(site)
    take_back_a_broken_release(site)
    roll_out_release_2(site)
    change_the_backend(site)
    lose_all_volumes_and_restore(site)


def test_changed_secret_and_offline_pod_fail_no_request(site: Site) -> None:
    (install,) = procedure("Change a secret")
    enter, leave = procedure("Run a command on a stopped node")
    peers = site.peers()
    site.shell.run("mosaik key rotate begin group.key")
    site.follow(install)
    site.shell.run("kubectl exec mosaik-1 -- mosaik key rotate finish")
    site.check()

    others = site.identities("mosaik-1", "mosaik-2")
    site.follow(enter, POD="mosaik-0")
    site.take_orders()
    site.follow(leave, POD="mosaik-0")
    site.check()
    assert site.identities("mosaik-1", "mosaik-2") == others
    assert site.peers() == peers


def test_rollout_while_a_pod_is_down_is_refused_or_can_be_taken_back(site: Site) -> None:
    (check, apply, _wait), take_back = procedure("Roll out a change")
    replace, _ = procedure("Replace a member")
    enter, leave = procedure("Run a command on a stopped node")
    site.follow(enter, POD="mosaik-0")
    site.shell.run("kubectl exec mosaik-0 -- sh -c 'rm $MOSAIK_NETWORK__DATA_DIR/sqlite.db*'")
    site.follow(leave, POD="mosaik-0")
    refusal = site.shell.attempt(check)
    assert "unreachable" in refusal.stdout
    assert refusal.returncode == 1
    site.audit()

    site.take_orders()
    site.break_web_server()
    site.follow([apply])
    poll(lambda: site.ask_customers("report")["failures"])
    site.reset_code()
    site.follow(take_back)
    poll(lambda: site.ready() == {"mosaik-1", "mosaik-2"})
    site.take_orders()

    site.follow(replace, POD="mosaik-0")
    site.check(may_have_failed=True)


def test_scaling_down_leaves_three_voters_and_fails_no_request(site: Site) -> None:
    roll_out, _ = procedure("Roll out a change")
    (scale_down,) = procedure("Scale down")
    peers = site.peers()
    site.replicas = 5
    site.follow(roll_out)
    site.shell.run("kubectl exec mosaik-1 -- mosaik status --wait 120 --voters 5")
    for replicas in (4, 3):
        site.replicas = replicas
        site.follow(scale_down, POD=f"mosaik-{replicas}")
        assert len(site.peers()) == replicas
    site.check()
    assert site.peers() == peers


def test_lost_quorum_is_recovered_in_the_offline_pod(site: Site) -> None:
    (*stop, _delete_claims), restore, release = procedure("Restore on Kubernetes")
    plan, apply, _ = procedure("Force a new cluster")
    recover = [
        line.replace("sudo -u mosaik", "kubectl exec mosaik-0 --")
        for line in [*plan, *apply]
        if "systemctl" not in line
    ]
    site.audit()
    site.follow([*stop, "kubectl delete pvc data-mosaik-1 data-mosaik-2"])
    site.follow([*restore[:2], *recover, *restore[3:], *release])
    site.check()


@pytest.fixture
def power_off() -> str:
    return require_variable("MOSAIK_TEST_KUBERNETES_POWER_OFF", "a command that ends a machine")


def test_member_on_a_dead_machine_is_replaced(power_off: str, site: Site) -> None:
    _, replace = procedure("Replace a member")
    peers = site.peers()
    machines = {name: pod["spec"]["nodeName"] for name, pod in site.shell.pods().items()}
    spared = machines.pop("surroundings")
    pod = next(name for name, machine in machines.items() if machine != spared)
    site.shell.follow([f"{power_off} {machines[pod]}"])
    poll(lambda: pod not in site.ready())
    site.take_orders()
    site.follow(replace, POD=pod)
    site.check(may_have_failed=True)
    assert len(site.peers()) == 3
    assert len(site.peers() - peers) == 1
