"""A path that only a shell would understand is refused, and a secret in place of a path is never printed."""

import base64
import json
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik import Client, Credential, EncryptionKey, GroupKey, Network
from mosaik._util.given_paths import check_path, is_secret
from mosaik.cli import main
from mosaik.config import _PATHS, _TYPES, Config, EtcdSection
from mosaik.errors import ConfigError
from mosaik.etcd.tls import load_tls
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.storage import SqliteLogStore, open_storage
from mosaik.storage.backup.file import backup_path
from mosaik.storage.snapshots.registry import open_snapshot_store
from mosaik.tickets import (
    EdDsaSigningKey,
    Hs256,
    JwtTicketBuilder,
    load_signing_key,
    load_verifying_key,
)
from mosaik.transport import Identity
from tests.platforms import needs_posix
from tests.support.fakes import KEY

MISREAD = ["~", "~/app", "~ann/app", "$HOME/app", "a/${X}", "a-$(X)/b", "%APPDATA%/app"]
MISREAD += ['"app"', "'a/b'", "app\r", "app\n", "app ", " app"]
PEER = bytes(32)


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def ways_to_set(section: str, name: str, value: str) -> list[Callable[[], object]]:
    """Return calls that load a setting from a file, from a variable and from an argument."""
    section = "groups.other" if section == "groups" else section

    def from_file() -> None:
        Path("etc").mkdir(exist_ok=True)
        item = [value] if name.endswith("s") else value
        Path("etc/mosaik.toml").write_text(f"[{section}]\n{name} = {json.dumps(item)}")
        Config.load("etc/mosaik.toml", environ={})

    variable = f"MOSAIK_{section.replace('.', '__')}__{name}".upper()
    return [
        from_file,
        partial(Config.load, environ={variable: value}),
        partial(Config.load, environ={}, arguments={f"{section}.{name}": value}),
    ]


@pytest.mark.parametrize("path", MISREAD)
def test_misread_form_is_refused_in_every_setting_from_every_source(path: str) -> None:
    for section, name in _PATHS:
        if name.endswith("s") and path != path.strip():
            continue  # The items of a list in a variable are stripped.
        for load in ways_to_set(section, name, path):
            with pytest.raises(ConfigError, match=rf"\] {name} .*has "):
                load()


def test_every_setting_that_names_a_file_counts_as_a_path() -> None:
    assert {each for each in _TYPES if each[1].endswith(("_file", "_files", "_dir"))} <= _PATHS


@pytest.mark.parametrize("path", ["~/app", "$HOME/app", '"app"', "app\r"])
def test_misread_form_is_refused_in_every_argument_and_nothing_is_created(path: str) -> None:
    url = Path(path).absolute().as_uri()
    for call in (
        lambda: Network("app", data_dir=path),
        lambda: Network("app", data_dir=Path(path).absolute()),
        lambda: Identity.in_directory(path),
        lambda: Config.load(path),
        lambda: KEY.write_file(path),
        lambda: GroupKey.from_file(path),
        lambda: SqliteLogStore(path),
        lambda: open_storage(url.replace("file", "sqlite", 1), peer=PEER),
        lambda: open_storage(Journal(path), peer=PEER),
        lambda: open_snapshot_store(url, data_dir=None),
        lambda: backup_path(path, PEER),
    ):
        with pytest.raises(ConfigError, match=", and has "):
            call()
    assert not [*Path().iterdir()]


@pytest.mark.parametrize(
    "command",
    [
        "node --data-dir=~/app",
        "node --data-dir=~/app -- true",
        "log inspect sqlite --data-dir=~/app",
        "key generate ~/app --kind=identity",
        "cluster up --directory=~/app",
    ],
)
def test_command_refuses_what_the_shell_has_not_expanded(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(command.split()) == 1
    assert "has a ~, which is not expanded" in capsys.readouterr().err
    assert not [*Path().iterdir()]


@pytest.mark.parametrize(
    "path",
    [
        "The Data Directory Of The First Node Of My Application",
        "o'brien/app",
        "kids'/app",
        "my app/x",
        "RUNNER~1/x",
        "c$/x",
        "a%2Fb%2Fc",
        f"volumes/{'ab' * 32}",
    ],
)
def test_unusual_name_is_accepted(path: str) -> None:
    assert Network("app", data_dir=path).data_dir == Path(path).absolute()


@pytest.mark.slow_variants
@needs_posix("Windows has no such names")
@pytest.mark.parametrize("path", ["~/app", "$HOME/app", '"/app"', "app\r"])
async def test_directory_is_accepted_once_it_holds_the_data_of_a_node(path: str) -> None:
    Path(path).mkdir(parents=True)
    Path(path, "unrelated").touch()
    with pytest.raises(ConfigError):
        Network("app", data_dir=path)
    async with Network("app", data_dir="first") as first:
        peer = first.peer
    Path("first/key").rename(Path(path, "key"))
    config = Config.load(environ={"MOSAIK_NETWORK__DATA_DIR": path})
    async with Network("app", config=config) as network:
        assert network.peer == peer
        open_storage("sqlite", peer=peer, data_dir=network.data_dir).close()


def test_existing_data_and_keys_are_sought_beside_the_configuration_file() -> None:
    Path("etc/~/app/manifest").mkdir(parents=True)
    Path("etc/~/group.key").touch()
    Path("etc/mosaik.toml").write_text('network.data_dir = "~/app"\ngroup.key_file = "~/group.key"')
    assert Config.load("etc/mosaik.toml").network.data_dir == str(Path("etc/~/app"))


def test_path_that_is_overridden_is_not_refused() -> None:
    Path("mosaik.toml").write_text('network.data_dir = "~/app"')
    config = Config.load("mosaik.toml", environ={"MOSAIK_NETWORK__DATA_DIR": "data"})
    assert config.network.data_dir == "data"
    assert Network.from_config("mosaik.toml", name="app", data_dir="data").name == "app"
    with pytest.raises(ConfigError, match="has a ~"):
        Network.from_config("mosaik.toml", name="app")


async def test_client_accepts_any_data_dir_in_the_file_of_its_node() -> None:
    KEY.write_file("group.key")
    Path("mosaik.toml").write_text(
        '[network]\nname = "app"\nlisten = "127.0.0.1:1"\ndata_dir = "~/app"\n[group]\nkey_file = "group.key"'
    )
    await Client.from_config("mosaik.toml").close()


def test_existing_parent_of_an_absolute_path_may_have_any_name() -> None:
    (home := Path("DOMAIN$ann").absolute()).mkdir()
    check_path(home / "new" / "app", "data_dir", is_data_dir=True)
    with pytest.raises(ConfigError, match="a variable"):
        check_path(home / "$APP" / "app", "data_dir", is_data_dir=True)


def secrets() -> dict[str, tuple[str, str]]:
    """Return each kind of secret as a user would paste it, and a part that must not be printed."""
    key, signing, node = GroupKey.generate(), EdDsaSigningKey.random(), SecretKey.generate()
    text, rotated = key.reveal(), key.successor().reveal()
    credential = key.issue("app", role="write").reveal()
    ticket = JwtTicketBuilder(signing).build(node.peer).data.decode()
    jwk, pem = Hs256.random().to_jwk(), signing.to_pem()
    encoded = base64.b64encode(f"{text}\n".encode()).decode()
    return {
        "group key": (text, text[8:24]),
        "with a line end": (f"{text}\r\n", text[8:24]),
        "quoted and truncated": (f'"{text[:-3]}"', text[8:24]),
        "rotated": (rotated, rotated[8:24]),
        "escaped": (rotated.replace("\n", "\\n"), rotated[8:24]),
        "with a comment": (f"{text} # production", text[8:24]),
        "node key": (node.reveal().hex(), node.reveal().hex()[8:24]),
        "encryption key": (f"mosaik-encryption-key:{text}", text[8:24]),
        "credential": (credential, credential[-70:-54]),
        "ticket": (ticket, ticket[-20:]),
        "PEM": (pem, pem.splitlines()[1][-20:]),
        "JWK": (json.dumps(dict(sorted(jwk.items()))), jwk["k"][8:24]),
        "base64": (encoded, encoded[8:24]),
    }


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", secrets())
def test_secret_in_place_of_a_path_is_in_no_exception(kind: str) -> None:
    secret, part = secrets()[kind]
    readers: list[Any] = [GroupKey.from_file, Credential.from_file, EncryptionKey.from_file]
    readers += [Hs256.from_file, load_signing_key, load_verifying_key, Config.load, KEY.write_file]
    calls = [partial(read, secret) for read in readers]
    calls += [load for each in _PATHS for load in ways_to_set(*each, secret)]
    calls += [
        partial(
            Client, "app", bootstrap=["127.0.0.1:1"], key=KEY, machine=Counter(), identity=secret
        ),
        Network("app", identity=secret)._open_identity,
        partial(load_tls, EtcdSection(cert_file="server.pem", key_file=secret)),
    ]
    for call in calls:
        with pytest.raises(ConfigError, match="looks like a key") as refusal:
            call()
        assert part not in "".join(traceback.format_exception(refusal.value))
        assert refusal.value.__context__ is None


def test_key_that_was_joined_to_a_directory_is_not_printed() -> None:
    with pytest.raises(ConfigError, match="looks like a key") as refusal:
        GroupKey.from_file(Path("keys", KEY.reveal()))
    assert KEY.reveal() not in "".join(traceback.format_exception(refusal.value))


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", secrets())
def test_secret_in_place_of_a_path_is_in_no_output_of_a_command(
    kind: str, capsys: pytest.CaptureFixture[str]
) -> None:
    secret, part = secrets()[kind]
    for command in (
        "node --key-file {}",
        "node --config {} -- true",
        "status --key-file {}",
        "status --identity-file={}",
        "status --ticket-file {}",
        "status --key-file group.key {}",
        "key show {}",
        "key rotate begin {}",
        "key issue app --role read --output out --key-file {}",
        "log inspect sqlite --encryption-key-file {}",
        f"ticket issue --peer {PEER.hex()} --key {{}}",
        "kv import --from-etcd http://127.0.0.1:1 --etcd-key {}",
    ):
        assert main([word.replace("{}", secret) for word in command.split()]) != 0
        output = "".join(capsys.readouterr())
        assert part not in output, command
        assert "looks like a key" in output or "***" in output, command


def test_file_that_is_named_after_a_hash_is_no_secret() -> None:
    name = "ab" * 32
    assert not any(
        map(is_secret, [f"{name}.key", f"/var/lib/docker/volumes/{name}/_data/group.key"])
    )
    KEY.write_file(Path(name).absolute())
    assert GroupKey.from_file(name) == KEY
