"""The root command: help, exit statuses and one-line error messages."""

import errno
import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

import mosaik
from examples import journal
from mosaik import ConfigError
from mosaik.cli import main
from mosaik.cli.config import load_config, load_key_and_machine
from mosaik.cli.output import format_error
from mosaik.machines import KeyValue, Map
from tests.cli.stores import make_store
from tests.platforms import needs_posix


def run(
    *arguments: str, cwd: Path | None = None, environ: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "mosaik", *arguments],
        capture_output=True,
        text=True,
        cwd=cwd,
        env={**os.environ, **(environ or {})},
        timeout=50,
        check=False,
    )


def test_version_option_prints_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--version"]) == 0
    assert mosaik.__version__ in capsys.readouterr().out


def test_help_lists_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    output = capsys.readouterr().out
    for command in ("key", "log", "node", "storage"):
        assert command in output


def test_help_groups_commands_by_task_with_storage_second(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--help"]) == 0
    _, _, _, first, second, *_ = capsys.readouterr().out.split("\n\n")
    assert first.startswith("Run a group:\n  cluster ")
    assert second.startswith("Store, back up and recover:\n  storage ")


@pytest.mark.parametrize("command", ["key", "log", "node", "storage"])
def test_every_command_has_help(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([command, "--help"]) == 0
    assert "Usage: mosaik" in capsys.readouterr().out


def test_misspelled_command_suggests_nearest(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ndoe"]) == 2
    assert "did you mean node?" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "group"), [("restore", "log"), ("export", "state")])
def test_subcommand_without_its_group_suggests_both(
    name: str, group: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([name, "x"]) == 2
    assert f"did you mean `mosaik {group} {name}`?" in capsys.readouterr().err


@needs_posix("file modes")
def test_key_generate_writes_private_file_and_never_overwrites(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "group.key"
    assert main(["key", "generate", str(path)]) == 0
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    before = path.read_bytes()
    assert main(["key", "generate", str(path)]) == 1
    assert path.read_bytes() == before
    assert "cannot be created" in capsys.readouterr().err


@pytest.mark.slow
def test_storage_list_shows_builtin_backends() -> None:
    done = run("storage", "list", "--json")
    assert done.returncode == 0, done.stderr
    backends = {each["scheme"]: each for each in json.loads(done.stdout)}
    assert {"memory", "sqlite", "lmdb", "rocksdb"} <= backends.keys()
    assert backends["memory"]["distribution"] == "mosaik-raft"
    assert "kill-safe" not in backends["memory"]["declares"]
    table = run("storage", "list").stdout
    assert table.split()[:5] == ["SCHEME", "PACKAGE", "VERSION", "AVAILABLE", "CAPABILITIES"]
    assert "mosaik storage check" in table


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("[network]\nname = 'x'", "the group has no key"),
        ("[group]\nkey_file = 'group.key'", "the node's network has no name"),
        ("[storage]\nulr = 'x'", "did you mean url?"),
        (
            "[network]\nname = 'x'\n[group]\nkey_file = 'group.key'\nmachine = 'nowhere:thing'",
            "cannot create the state machine 'nowhere:thing': No module named 'nowhere'; start the node "
            "in that module's directory, or set PYTHONPATH",
        ),
        (
            "[network]\nname = 'x'\n[group]\nkey_file = 'group.key'\nmachine = 'builtins.py:dict'",
            "write it as package.module:name",
        ),
        (
            "[network]\nname = 'x'\n[group]\nkey_file = 'group.key'\nmachine = 'builtins:dict'",
            "returned a dict, not a StateMachine",
        ),
        (
            "[network]\nname = 'x'\ndata_dir = 'd'\n[group]\nkey_file = 'group.key'\nissuer = 'ops'",
            "set [group] issuer_keys",
        ),
        (
            "[network]\nname = 'x'\n[group]\nkey_file = 'group.key'\n[storage]\nurl = 'sqlite'",
            "set [network] data_dir",
        ),
        (
            "[network]\nname = 'x'\ndata_dir = 'd'\n[group]\nkey_file = 'group.key'\n[storage]\nurl = 'lmbd'",
            "did you mean lmdb?",
        ),
        (
            "[network]\nname = 'x'\ndata_dir = 'd'\n[group]\nkey_file = 'group.key'\n"
            "[consensus]\nelection_timeout = 0.1",
            "election_timeout",
        ),
    ],
)
def test_node_reports_bad_configuration_in_one_line(
    tmp_path: Path, settings: str, message: str
) -> None:
    (tmp_path / "mosaik.toml").write_text(settings)
    main(["key", "generate", str(tmp_path / "group.key")])
    done = run("node", cwd=tmp_path)
    assert done.returncode == 1
    last = done.stderr.splitlines()[-1]
    assert last.startswith("mosaik: ")
    assert message in last
    assert done.stderr.count(message) == 1
    assert "Traceback" not in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_full_standard_output_is_reported_in_one_line(unbuffered: str) -> None:
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "mosaik", "storage", "list"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONUNBUFFERED": unbuffered},
            timeout=50,
            check=False,
        )
    assert done.stderr == "mosaik: cannot write to standard output: No space left on device\n"
    assert done.returncode == 1


@pytest.mark.root
@pytest.mark.parametrize(
    "command",
    [
        ("log", "inspect"),
        ("log", "verify"),
        ("log", "dump"),
        ("recover", "plan", "-o", "plan.json"),
    ],
)
@needs_posix("file modes")
def test_permission_error_is_reported_in_one_line(
    command: tuple[str, ...],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    stat_of = Path.stat

    def refused(path: Path, **more: bool) -> os.stat_result:
        if path.name == "raft.db":  # simulated, because root can access everything
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return stat_of(path, **more)

    monkeypatch.setattr(Path, "stat", refused)
    assert main([*command, f"sqlite://{tmp_path}/raft.db"]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"mosaik: {tmp_path}/raft.db: Permission denied; ")
    assert not list(tmp_path.iterdir())


@pytest.mark.root
@needs_posix("file modes")
def test_root_is_refused_on_another_users_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ours").mkdir()
    url, source = make_store("sqlite", tmp_path), make_store("sqlite", tmp_path / "ours")
    if os.geteuid() == 0:
        os.chown(tmp_path / "sqlite.db", 54321, -1)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    before = sorted(tmp_path.iterdir())
    for arguments in (
        ["log", "inspect", url],
        ["log", "verify", "sqlite", "--data-dir", str(tmp_path)],
        ["recover", "plan", url, "-o", str(tmp_path / "plan.json")],
        ["log", "copy", source, url],
    ):
        assert main(arguments) == 1
        assert "run this as that user: sudo -u " in capsys.readouterr().err
    assert sorted(tmp_path.iterdir()) == before


@pytest.mark.slow
def test_node_and_log_tools_import_a_store_class_from_the_working_directory(tmp_path: Path) -> None:
    (tmp_path / "local.py").write_text(Path(journal.__file__).read_text())
    (tmp_path / "mosaik.toml").write_text(
        "[network]\nname = 'x'\ndata_dir = 'd'\n[group]\nkey_file = 'group.key'\n"
        "[storage]\nurl = 'python://?class=local:Journal'"
    )
    main(["key", "generate", str(tmp_path / "group.key")])
    # Unlike ``python -m``, the installed script does not have the working directory on its path.
    script = {"PYTHONSAFEPATH": "1"}
    with subprocess.Popen(
        [sys.executable, "-m", "mosaik", "node", "--events"],
        cwd=tmp_path,
        env={**os.environ, **script},
        stdout=subprocess.PIPE,
        text=True,
    ) as node:
        assert node.stdout is not None
        online = any('"online"' in line for line in node.stdout)
        node.terminate()
    assert online
    url = f"python://{tmp_path}/d/Journal?class=local:Journal"
    for arguments in (["inspect", url], ["rebind"]):
        done = run("log", *arguments, cwd=tmp_path, environ=script)
        assert done.returncode == 0, done.stderr


def test_machine_is_key_value_unless_the_configuration_names_another(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("mosaik.toml").write_text(
        "[network]\nname = 'x'\ndata_dir = 'd'\n[group]\nkey_file = 'group.key'\n"
        "[storage]\nurl = 'sqlite'\n[consensus]\nbootstrap_delay = 0.01"
    )
    main(["key", "generate", "group.key"])
    assert isinstance(load_key_and_machine(load_config(None, {}))[1], KeyValue)
    named = load_config(None, {"group.machine": "mosaik.machines:string_map"})
    assert load_key_and_machine(named)[1].signature() == Map(str, str).signature()


@pytest.mark.slow
def test_node_prints_the_error_that_ended_its_group_once(tmp_path: Path) -> None:
    (tmp_path / "mosaik.toml").write_text("[network]\nname = 'x'\n[group]\nkey_file = 'group.key'")
    main(["key", "generate", str(tmp_path / "group.key")])
    done = run("node", "--data-dir", "d", "--storage", "sqlit", cwd=tmp_path)
    assert done.returncode == 1
    assert done.stderr.count("did you mean sqlite?") == 1


@pytest.mark.parametrize(
    ("message", "suffix"),
    [
        ("cannot read a.toml: Permission denied", ""),
        ("cannot read a.toml", " ([Errno 13] Permission denied: 'a.toml')"),
        ("cannot start: Permission denied", " ([Errno 13] Permission denied: 'a.toml')"),
    ],
)
def test_error_line_shows_an_os_error_only_if_it_adds_a_reason_or_a_file(
    message: str, suffix: str
) -> None:
    error = ConfigError(message)
    error.__cause__ = OSError(errno.EACCES, "Permission denied", "a.toml")
    assert format_error(error) == message + suffix
