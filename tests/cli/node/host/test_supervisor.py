"""`mosaik node -- COMMAND` with real processes. `make test-hosts` runs it with real servers."""

import os
import re
import shutil
import signal
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.primitives.peer import SecretKey
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder
from mosaik.transport.identity import write_key_file
from tests.blocking.support import until
from tests.cli.node.host.supervised import (
    APPLICATION,
    BOOT,
    CONFIG,
    NEW_SHOP,
    SHOP,
    TIMEOUT,
    Host,
    host,
    needs_signals,
)
from tests.platforms import needs_linux
from tests.process_table import descendants, running

__all__ = ["host"]


IMPATIENT_MOSAIK = """
from mosaik.cli import main
from mosaik.cli.node.host import supervisor
supervisor._STOP_TIMEOUT = supervisor._ANSWER_TIMEOUT = 1
supervisor._ONLINE_TIMEOUT = 0
raise SystemExit(main())
"""
WEB_APPLICATION = """
import asyncio, sys
from mosaik.web import Member
from shop import Shop

async def main():
    member = Member(Shop)
    async with member.lifespan():
        print(type(member.group).__name__, (await member.group.execute(Shop.add())).result)

asyncio.run(main())
sys.exit(7)
"""


@pytest.mark.slow
def test_web_member_connects_after_setup_and_its_status_is_the_nodes(host: Host) -> None:
    host.start(command=[sys.executable, "-c", WEB_APPLICATION])
    assert host.process.communicate(timeout=TIMEOUT)[0] == "Client 1\n"
    assert host.process.returncode == 7
    assert f"created the data directory {(host.root / 'data').resolve()}" in host.log
    assert host.log.endswith("stopped\n")


@pytest.mark.slow
def test_member_on_a_port_that_the_supervisor_picked_bootstraps_alone(host: Host) -> None:
    defaults = CONFIG.replace("bootstrap_expect = 1", "").replace('url = "sqlite"', "")
    (host.directory / "mosaik.toml").write_text(defaults)
    host.start(command=[sys.executable, "-c", WEB_APPLICATION])
    assert host.process.communicate(timeout=TIMEOUT)[0] == "Client 1\n"
    assert (host.root / "data" / "sqlite.db").exists()


@needs_signals
@pytest.mark.slow
def test_new_log_inside_a_release_is_refused_but_an_existing_one_opens(host: Host) -> None:
    inside, command = CONFIG.replace("../data", "data"), [sys.executable, "-c", WEB_APPLICATION]
    host.release("one", config=inside)
    host.start(command=command)
    assert host.process.communicate(timeout=TIMEOUT)[0] == ""
    assert re.search("inside the release that .*current points to.* no log was created", host.log)
    host.release("two", config=inside)
    for total, directory in enumerate([host.root / "one", host.directory], 1):
        host.directory = directory
        host.start(command=command)
        assert host.process.communicate(timeout=TIMEOUT)[0] == f"Client {total}\n"
        (host.root / "current").unlink()
        (host.root / "current").symlink_to("one")
    assert "deleting that release deletes the data" in host.log


@pytest.mark.slow
@needs_signals
def test_sighup_deploys_only_changed_code_that_the_group_accepts(host: Host) -> None:
    host.release("one")
    host.start("--leave-on-shutdown")
    assert host.ask("add()") == "1"
    first = host.member

    host.release("same")
    assert host.deploy() == "unchanged"
    host.wait_for_signal("SIGHUP")

    host.release("unmarked", NEW_SHOP.replace('note: str = ""', "note: int = 0"))
    assert host.deploy() == "refused"
    assert re.search("would refuse the new code: .*note", host.log)
    assert (host.ask("add()"), host.ask("signals"), host.member) == ("2", "['SIGHUP']", first)

    host.release("new", NEW_SHOP)
    shutil.rmtree(host.root / "same")
    assert host.deploy() == "deployed"
    host.wait_for_signal("SIGHUP", 2)
    assert host.ask("add()") == "102"
    assert not running({first})
    assert host.finish() == 7
    assert not re.search("leave the group|: left", host.log)


@pytest.mark.slow
@needs_signals
def test_faulty_releases_are_refused_while_keys_are_reloaded(host: Host) -> None:
    host.release("one")
    host.start()
    assert host.ask("add()") == "1"
    assert main(["key", "rotate", "begin", str(host.root / "group.key")]) == 0
    faults = {
        "SyntaxError": (SHOP + "(", CONFIG),
        "cannot run the setup": (SHOP, CONFIG.replace(":configure", ":missing")),
        "is not TOML": (SHOP, CONFIG + "["),
        "missing.key": (
            NEW_SHOP,
            CONFIG.replace("[storage]", '[storage]\nencryption_key_file = "missing.key"'),
        ),
        "another id": (
            NEW_SHOP,
            CONFIG.replace("[consensus]", "[consensus]\nelection_timeout = 7"),
        ),
    }
    for number, (reason, files) in enumerate(faults.items()):
        host.release(str(number), *files)
        assert host.deploy() == "refused"
        assert reason in host.log
    # A new operator has only the new key.
    until(lambda: "code_changed" in host.ask("asyncio.run(problems())"), TIMEOUT)
    host.directory.unlink()
    assert host.deploy() == "refused"
    assert (host.ask("add()"), host.ask("signals")) == ("2", "[]")


@pytest.mark.slow
@needs_signals
def test_reload_deploys_an_edit_without_signalling_the_command(host: Host) -> None:
    host.start("--reload")
    assert host.ask("add()") == "1"
    (host.directory / "shop.py").write_text(NEW_SHOP)
    until(lambda: "code is deployed" in host.log, TIMEOUT)
    assert (host.ask("add()"), host.ask("signals")) == ("101", "[]")


@needs_signals
def test_sigterm_to_all_leaves_the_member_serving_and_sigkill_leaves_nothing(host: Host) -> None:
    host.start()
    assert host.ask("add()") == "1"
    for signum in (signal.SIGUSR1, signal.SIGINT):
        host.process.send_signal(signum)
        host.wait_for_signal(signum.name)
    for pid in {host.process.pid, *descendants(host.process.pid)}:
        os.kill(pid, signal.SIGTERM)
    host.wait_for_signal("SIGTERM")
    assert host.ask("add()") == "2"
    host.ask("subprocess.Popen(['sleep', '200'])")
    processes = descendants(host.process.pid)
    host.process.kill()
    until(lambda: not running(processes), TIMEOUT)


@pytest.mark.slow
@needs_signals
def test_member_serves_the_server_that_a_terminated_shell_has_left(host: Host) -> None:
    host.start(command=["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", APPLICATION])
    assert host.ask("add()") == "1"
    host.process.terminate()
    host.wait_for_signal("SIGTERM")
    assert host.ask("add()") == "2"
    assert host.finish() == -signal.SIGTERM


@pytest.mark.slow
@needs_signals
def test_killed_member_stops_the_command_and_fails_the_node(host: Host) -> None:
    host.start(command=["sleep", "200"])
    until(lambda: "the member is" in host.log, TIMEOUT)
    processes = descendants(host.process.pid)
    os.kill(host.member, signal.SIGKILL)
    assert host.finish() == 128 + signal.SIGKILL
    assert not running(processes)


@pytest.mark.slow
@needs_linux("a subreaper")
def test_orphan_is_adopted_and_reaped(host: Host) -> None:
    host.start()
    orphan = int(host.ask("subprocess.getoutput('sleep 200 >/dev/null 2>&1 & echo $!')"))
    assert orphan in descendants(host.process.pid)
    os.kill(orphan, signal.SIGKILL)
    until(lambda: not Path(f"/proc/{orphan}").exists(), TIMEOUT)


@pytest.mark.slow
def test_missing_program_exits_with_127_before_any_data_exists(host: Host) -> None:
    host.start(command=["no-such-program"])
    assert host.finish() == 127
    assert "cannot run no-such-program" in host.log
    assert not (host.root / "data").exists()


@pytest.mark.slow
@needs_signals
def test_command_and_deploy_use_the_clients_ticket(host: Host) -> None:
    directory, issuer = host.directory, Es256SigningKey.random()
    issuer.verifying_key().write_file(directory / "issuer.pub")
    tickets = JwtTicketBuilder(issuer).expires_in(timedelta(hours=1))
    (host.root / "data").mkdir(mode=0o700)
    for key_file, ticket_file in {"../data/key": "member.jwt", "web.key": "web.jwt"}.items():
        secret = SecretKey.generate()
        write_key_file(directory / key_file, secret)
        (directory / ticket_file).write_bytes(tickets.build(secret.peer).data)
    config = f'{CONFIG}issuer_keys = ["issuer.pub"]\nticket_file = "member.jwt"'
    (directory / "mosaik.toml").write_text(config)
    host.start()
    assert host.finish() == 1
    assert "[clients] ticket_file" in host.log

    clients = '[clients]\nidentity_file = "web.key"\nticket_file = "web.jwt"'
    (directory / "mosaik.toml").write_text(config.replace("[clients]", clients))
    host.start()
    assert host.ask("add()") == "1"
    (directory / "shop.py").write_text(NEW_SHOP)
    assert host.deploy() == "deployed"
    assert host.ask("add()") == "101"


@pytest.mark.slow
@needs_signals
def test_broken_release_during_a_deploy_does_not_reach_the_workers(host: Host) -> None:
    host.release("one")
    host.start()
    assert host.ask("add()") == "1"
    gate = host.begin_slow_deploy("good")
    host.release("broken", SHOP + "(")
    host.process.send_signal(signal.SIGHUP)
    gate.unlink()
    until(lambda: "code is refused" in host.log, TIMEOUT)
    assert (host.ask("add()"), host.ask("signals")) == ("101", "[]")


@pytest.mark.slow
@needs_signals
def test_sigterm_during_the_check_keeps_the_old_member_for_the_last_requests(host: Host) -> None:
    host.release("one")
    host.start()
    assert host.ask("add()") == "1"
    gate = host.begin_slow_deploy("new")
    host.process.terminate()
    host.wait_for_signal("SIGTERM")
    gate.unlink()
    until(lambda: re.search("code is (refused|deployed)", host.log), TIMEOUT)
    assert host.ask("add()") == "2"
    assert host.finish() == 7


@pytest.mark.slow
@needs_signals
def test_deploy_that_would_erase_the_only_log_in_memory_is_refused(host: Host) -> None:
    host.start("--storage", "memory")
    assert host.ask("add()") == "1"
    (host.directory / "shop.py").write_text(NEW_SHOP)
    assert (host.deploy(), host.ask("add()")) == ("refused", "2")
    assert "only in this member's memory" in host.log


@pytest.mark.slow
@needs_signals
def test_member_that_hangs_is_reported_and_holds_up_no_deploy_or_stop(host: Host) -> None:
    thread = "    import threading\n    threading.Thread(target=threading.Event().wait).start()"
    (host.directory / "boot.py").write_text(BOOT + thread)
    host.start(program=["-c", IMPATIENT_MOSAIK])
    assert host.ask("add()") == "1"
    (host.directory / "shop.py").write_text(NEW_SHOP)
    host.process.send_signal(signal.SIGHUP)
    host.wait_for_signal("SIGHUP")
    assert host.ask("add()") == "101"
    assert "is not online" in host.log
    assert "code is deployed" not in host.log

    start = len(host.log)
    os.kill(host.member, signal.SIGSTOP)
    host.process.send_signal(signal.SIGHUP)
    until(lambda: "does not answer" in host.log[start:], TIMEOUT)
    assert host.finish() == 7


@pytest.mark.slow
@needs_signals
def test_release_is_deployed_if_its_modules_were_found_by_a_resolved_path(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    def release(name: str, shop: str) -> None:
        host.release(name, shop)
        os.renames(host.directory / "shop.py", host.directory / "src/shop.py")

    monkeypatch.setenv("PYTHONPATH", "src", prepend=os.pathsep)
    release("one", SHOP)
    host.start()
    assert host.ask("add()") == "1"
    release("two", NEW_SHOP)
    assert (host.deploy(), host.ask("add()")) == ("deployed", "101")
    assert host.deploy() == "unchanged"


DEBUGGED_SHOP = f"""{SHOP}
    @command
    def debug(self) -> None:
        print("the total is", self.total)
        breakpoint()
"""
DEBUGGING = APPLICATION.replace(
    "def add():",
    """
def debug():
    try:
        client.execute(Shop.debug())
    except Exception as error:
        return error

def add():""",
)


@pytest.mark.slow
def test_member_prints_at_once_and_refuses_a_breakpoint_with_the_remedy(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    (host.directory / "shop.py").write_text(DEBUGGED_SHOP)
    host.start(command=[sys.executable, "-c", DEBUGGING])
    for total in range(2):
        assert re.search("no standard input.*MemoryGroup", host.ask("debug()"))
        assert f"the total is {total}\n" in host.log
        assert host.ask("add()") == str(total + 1)
    assert host.finish() == 7
