"""The commands of the runbook and its guides, on nodes that run as deploy/systemd says.

Each test unpacks all console blocks of its sections, so a new block fails it until it is run too.
`Site.follow` stands in for `sudo` and `systemctl`, and passes every other command to a shell.
"""

import configparser
import re
import shlex
import shutil
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from mosaik import GroupKey
from tests.deploy.hosts import DEPLOY, Host, machines, wait_for
from tests.deploy.journal import WRITERS
from tests.docs.pages import procedure

pytestmark = pytest.mark.campaign

USER: Final = 990
DIRECTORY: Final = "/etc/mosaik"
STATE: Final = "/var/lib/mosaik"


class Site:
    """Three nodes, a spare machine and a client's machine."""

    def __init__(self, hosts: list[Host]) -> None:
        *self.nodes, self.spare, self.client = hosts
        unit = configparser.ConfigParser(interpolation=None)
        unit.read(DEPLOY / "systemd" / "mosaik.service")
        self._service = unit["Service"]
        assert self._service["User"] == "mosaik"
        self._machines = dict.fromkeys(hosts, "journal:Journal")
        key = GroupKey.generate()
        for host in hosts:
            host.make_directory(DIRECTORY, 0, 0, 0o755)
            shutil.copy(DEPLOY / "systemd" / "mosaik.toml", host.path(DIRECTORY))
            key.write_file(host.path(f"{DIRECTORY}/group.key"))
            host.set_access(f"{DIRECTORY}/group.key", USER, 0, 0o400)
        self.client.publish_names([(f"node-{n}", host) for n, host in enumerate(self.nodes, 1)])

    def install(self, host: Host, machine: str) -> None:
        self._machines[host] = machine

    def _environment(self, host: Host) -> dict[str, str]:
        path = str(Path(__file__).parent)
        return {"PYTHONPATH": path, "MOSAIK_GROUP__MACHINE": self._machines[host]}

    def start(self, *hosts: Host) -> None:
        for host in hosts:
            state, mode = self._service["StateDirectory"], self._service["StateDirectoryMode"]
            host.make_directory(f"/var/lib/{state}", USER, USER, int(mode, 8))
            command = shlex.split(self._service["ExecStart"].removeprefix("/opt/mosaik/bin/"))
            host.start(command, self._environment(host), umask=int(self._service["UMask"], 8))

    def follow(self, host: Host, block: list[str], **variables: str) -> str:
        """Run the commands of a block, which must all succeed, and return their output."""
        output = ""
        for line in block:
            if line in ("sudo systemctl start mosaik", "sudo systemctl enable --now mosaik"):
                self.start(host)
            elif line in ("sudo systemctl stop mosaik", "sudo systemctl disable --now mosaik"):
                host.stop(float(self._service["TimeoutStopSec"]))
            elif line == "sudo systemctl reload mosaik":
                reload = self._service["ExecReload"].removeprefix("/opt/mosaik/bin/")
                host.run(shlex.split(reload), self._environment(host))
            else:
                command = line.removeprefix("sudo -u mosaik ")
                output += host.run(
                    ["sh", "-c", "exec " + command.removeprefix("sudo ")],
                    variables,
                    as_root=command.startswith("sudo "),
                    directory=DIRECTORY,
                )
        return output

    def call(self, host: Host, *arguments: str) -> str:
        """Run a `mosaik` command that needs the machine's code."""
        return host.run(["mosaik", *arguments], self._environment(host), directory=DIRECTORY)

    def check(self, host: Host) -> str:
        (check,) = procedure("Check the cluster")
        return self.follow(host, check)

    def leader(self, table: str) -> Host:
        """Return the host that the output of `mosaik status` shows as the leader."""
        (ip,) = re.findall(r" leader +up +([\d.]+):", table)
        return next(host for host in (*self.nodes, self.spare) if host.ip == ip)

    @contextmanager
    def load(self) -> Generator[Load]:
        """Keep a client busy. It fails on any error, and on a lost or repeated command."""
        path = self.client.root / "acknowledged"
        with (
            path.open("w") as output,
            self.client.spawn(
                ["python", "-c", "import journal; journal.main()"],
                self._environment(self.client),
                directory=DIRECTORY,
                stdin=subprocess.PIPE,
                stdout=output,
            ) as process,
        ):
            load = Load(path)
            load.wait_for_progress()
            yield load
            load.wait_for_progress()
        assert process.returncode == 0


class Load:
    """The progress of the client."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def counts(self) -> list[int]:
        """Return the number of commands in the journal at first, and after each round."""
        return [int(line) for line in self._path.read_text().split()]

    def wait_for_progress(self) -> None:
        rounds = len(self.counts())
        wait_for(lambda: len(self.counts()) > rounds + 2)


@pytest.fixture
def site(tmp_path: Path) -> Generator[Site]:
    with machines(5, tmp_path, USER) as hosts:
        yield Site(hosts)


def test_node_is_replaced_and_cluster_upgraded_with_no_failed_request(site: Site) -> None:
    stop_old, remove, start_new = procedure("Replace a node")
    stop, start, activate = procedure("Upgrade")
    site.start(*site.nodes)
    table = site.check(site.nodes[0])

    with site.load():
        old = site.leader(table)
        nodes = [host for host in site.nodes if host is not old]
        site.follow(old, stop_old)
        site.follow(nodes[0], remove, OLD=f"{old.ip}:4433")
        site.follow(site.spare, start_new)
        table = site.check(nodes[0])
        assert site.spare.ip in table
        assert old.ip not in table
        nodes.append(site.spare)

        for host in nodes:
            site.follow(host, stop)
            site.install(host, "journal:JournalV2")
            site.follow(host, start)
            table = site.check(host)
            assert host is nodes[-1] or "version 1)" in table, "a rollback is still possible"
        site.follow(nodes[0], activate)
        table = site.check(nodes[0])
        assert "(JournalV2, version 2)" in table


def test_diverged_member_is_reset_with_no_failed_request(site: Site) -> None:
    (reset,) = procedure("A member has diverged")
    site.start(*site.nodes)
    leader = site.leader(site.check(site.nodes[0]))
    with site.load():
        pass
    odd = next(host for host in site.nodes if host is not leader)
    site.follow(odd, reset[:1])
    site.install(odd, "journal:Faulty")
    site.start(odd)
    site.check(leader)
    site.follow(leader, ["sudo -u mosaik mosaik snapshot"])
    status = ["sudo -u mosaik sh -c 'mosaik status 2>&1 || true'"]
    wait_for(lambda: "diverged" in site.follow(leader, status))

    with site.load():
        site.install(odd, "journal:Journal")
        site.follow(odd, reset, BACKUP=f"{STATE}/diverged.backup")
        site.check(leader)


def test_timer_that_kills_each_leader_is_found_and_cancelled_in_safe_mode(site: Site) -> None:
    enter, look, cancel, leave = procedure("A timer or migration kills the leader")
    first = site.nodes[0]
    for host in site.nodes:
        site.install(host, "fuses:Fuses")
    site.start(*site.nodes)
    site.check(first)
    site.call(first, "execute", "light")
    wait_for(lambda: sum(host.has_died() for host in site.nodes) == 2)

    for host in site.nodes:
        host.kill()
        site.follow(host, enter[1:])
    wait_for(lambda: first.attempt(["mosaik", "status"], {}, directory=DIRECTORY)[0] == 0)
    assert re.findall(r"burn +(\w+)", site.follow(first, look)) == ["fatal", "late"]
    site.follow(first, cancel, KEY="fatal")
    for host in site.nodes:
        site.follow(host, leave)
    site.check(first)
    wait_for(lambda: "early late" in site.call(first, "query", "ashes"))


def test_cluster_is_recovered_from_one_node_and_then_restored_from_a_backup(site: Site) -> None:
    (back_up,) = procedure("Back up")
    (look,) = procedure("Recover from quorum loss")
    plan, apply, start_new = procedure("Force a new cluster")
    set_aside, restore, start_other = procedure("Restore under systemd")
    site.start(*site.nodes)
    survivor = site.leader(site.check(site.nodes[0]))
    others = [host for host in site.nodes if host is not survivor]
    with site.load() as load:
        before_backup = load.counts()[-1]
        backup = site.follow(survivor, back_up).partition(":")[0]
        after_backup = load.counts()[-1]
    acknowledged = load.counts()[-1]

    for host in others:
        host.kill()
        shutil.rmtree(host.path(STATE))
    assert site.follow(survivor, look).count("unreachable") == 2
    site.follow(survivor, plan)
    site.follow(survivor, apply)
    for host in others:
        site.follow(host, start_new)
    site.check(survivor)
    with site.load() as load:
        assert load.counts()[0] == acknowledged

    for host in site.nodes:
        site.follow(host, set_aside)
    others[0].run(
        ["cp", "-aT", str(survivor.path("/var/backups")), "/var/backups"], {}, as_root=True
    )
    site.follow(others[0], restore, BACKUP=backup)
    for host in (survivor, others[1]):
        site.follow(host, start_other)
    site.check(survivor)
    with site.load() as load:
        assert before_backup <= load.counts()[0] <= after_backup + WRITERS < acknowledged


def test_cluster_returns_to_the_state_before_a_bad_release(site: Site) -> None:
    save, find, preview, set_aside, restore, start_other = procedure(
        "A bad release has damaged the data"
    )
    first = site.nodes[0]
    site.start(*site.nodes)
    site.check(first)
    with site.load() as load:
        pass
    good = load.counts()[-1]
    for host in site.nodes:
        host.kill()
        site.install(host, "journal:Damaging")
    site.start(*site.nodes)
    site.check(first)
    site.follow(first, ["mosaik upgrade", "mosaik snapshot"])

    site.follow(first, save)
    changes = site.follow(first, find, ATTRIBUTE="numbers")
    point = str(int(re.findall(r"^(\d+)  ", changes, re.MULTILINE)[-1]) - 1)
    said = site.follow(first, preview, ATTRIBUTE="numbers", POINT=point)
    assert "from machine version 1 to 2" in said
    for host in site.nodes:
        site.follow(host, set_aside)
        site.install(host, "journal:Journal")
    site.follow(first, restore, POINT=point)
    for host in site.nodes[1:]:
        site.follow(host, start_other)
    site.check(first)
    with site.load() as load:
        assert load.counts()[0] == good


def test_node_of_a_second_cluster_is_reported_and_rejoins(site: Site) -> None:
    reset, start = procedure("Split cluster")
    (back_up,) = procedure("Back up")
    stop, restore, _ = procedure("Restore under systemd")
    kept, _, stray = site.nodes
    site.start(*site.nodes)
    site.check(kept)
    with site.load() as load:
        backup = site.follow(stray, back_up).partition(":")[0]
    acknowledged = load.counts()[-1]
    site.follow(stray, stop)
    site.follow(stray, restore, BACKUP=backup)
    wait_for(lambda: "is split" in kept.attempt(["mosaik", "status"], {}, directory=DIRECTORY)[1])

    site.follow(stray, reset, BACKUP=f"{STATE}/split.backup")
    site.follow(stray, start)
    site.check(kept)
    with site.load() as load:
        assert load.counts()[0] == acknowledged


def test_leaked_key_is_replaced_and_an_earlier_backup_is_restored(site: Site) -> None:
    begin, install, status, finish = procedure("A key has leaked")
    (back_up,) = procedure("Back up")
    set_aside, restore, start_other = procedure("Restore under systemd")
    first, thief = site.nodes[0], site.spare

    def install_everywhere() -> None:
        for host in site.nodes:
            site.follow(host, install, NEW=str(first.path(f"{STATE}/new.key")))

    def rotation_status() -> str:
        command = shlex.split(status[0].removeprefix("sudo -u mosaik "))
        code, output = first.attempt(command, {}, directory=DIRECTORY)
        assert code != 0, "the thief has the old key"
        return output

    site.start(*site.nodes)
    site.check(first)
    site.start(thief)
    wait_for(lambda: thief.ip in site.follow(first, ["mosaik member list"]))
    with site.load() as load:
        before_backup = load.counts()[-1]
        backup = site.follow(first, back_up).partition(":")[0]
        site.follow(first, begin)
        install_everywhere()
        wait_for(lambda: len(re.findall(r"  new  ", rotation_status())) == 3)
    site.follow(site.client, install[:1], NEW=str(first.path(f"{STATE}/new.key")))
    with site.load():
        assert site.follow(first, finish).count("which has not proved the new key") == 1
        install_everywhere()
        assert thief.ip not in site.check(first)
    assert "the old key is not accepted" in site.follow(first, status)

    for host in site.nodes:
        site.follow(host, set_aside)
    site.follow(first, restore, BACKUP=backup)
    for host in site.nodes[1:]:
        site.follow(host, start_other)
    assert thief.ip not in site.check(first)
    with site.load() as load:
        assert load.counts()[0] >= before_backup


def test_node_with_a_full_disk_continues_once_the_reserve_is_deleted(site: Site) -> None:
    prepare, free = procedure("Full disk")
    host = site.nodes[0]
    volume = host.path(STATE)
    volume.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=136m", "mosaik", volume], check=True)
    try:
        site.start(*site.nodes)
        site.follow(host, prepare)
        site.check(host)
        site.follow(host, [f"mosaik leader transfer {host.ip}:4433"])
        with site.load() as load:
            with suppress(OSError), (volume / "filler").open("wb", buffering=0) as filler:
                while True:
                    filler.write(bytes(4096))
            wait_for(lambda: re.search(r"disk\s+full", site.follow(host, ["mosaik status"])))
            load.wait_for_progress()
            assert "100%" in site.follow(host, free)
            site.check(host)
    finally:
        host.kill()
        subprocess.run(["umount", "--lazy", volume], check=True)
