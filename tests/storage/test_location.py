"""Secrets stay out of outputs and the data directory, which still tells stores apart."""

import logging
import sys
from contextlib import closing
from pathlib import Path

import pytest

from mosaik._util.urls import mask_url
from mosaik.admin.node_store import with_credentials
from mosaik.admin.reset import plan_reset
from mosaik.cli import main
from mosaik.cli.output import format_error
from mosaik.config import Config
from mosaik.errors import ConfigError, MosaikError, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.storage.location import location_of, same_location
from tests.storage.durability.restarts import add, refusal, run_remedy
from tests.storage.hosted import HOSTED
from tests.storage.support import PEER

URL = HOSTED.replace("://", "://HIDEuser:HIDEpassword@") + "&token=HIDE1&tenant=HIDEa"
OTHER_TENANT = URL.replace("HIDEa", "HIDEb")
NODE = Path("node")


@pytest.fixture(autouse=True)
def _directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])  # Undoes what the command line adds.


@pytest.mark.parametrize(
    ("url", "masked"),
    [
        (
            "x://HIDE@a:1,b:2/d?authSource=admin&pin=HIDE",
            "x://***@a:1,b:2/d?authSource=admin&pin=***",
        ),
        ("x:///a@b?endpoint=https://u:HIDE%40h", "x:///a@b?endpoint=***"),
        ("x://u:HI/DE@h:{port}/d?HIDE", "x://***@h:{port}/d?***"),
        ("x://u:HI?DE@h", "x://***"),
        ("x://h/d;password=HIDE", "x://***"),
        ("host=h password=HIDE", "***"),
    ],
)
def test_mask_url_hides_what_is_not_known_to_be_harmless(url: str, masked: str) -> None:
    assert mask_url(url) == masked


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("x://a:b@h?apiKey=1&timeout=1", "x://c:d@h?apiKey=2&token=3", True),
        ("x://?dsn=y://u:1%40h/a", "x://?dsn=y://u:2%40h/a", True),
        ("x://?dsn=y://u:1%40h/a", "x://?dsn=y://u:1%40h/b", False),
        ("x://h?keyspace=a", "x://h?keyspace=b", False),
        ("x://h?socket_timeout=1", "x://h?timeoutMS=2", True),
        ("x://h", "x://h?tenant=b", False),
    ],
)
def test_location_ignores_only_credentials_and_tuning(one: str, other: str, is_same: bool) -> None:
    assert same_location(location_of(one), other) is is_same


def test_record_of_0_13_matches_only_its_own_store() -> None:
    recorded = "x://u@h/d?tenant=a&dsn=y://u:***%40h"
    url = "x://u:p@h/d?dsn=y://u:p%40h&token=t&keyspace=k&tenant="
    assert same_location(recorded, location_of(f"{url}a"))
    assert not same_location(recorded, location_of(f"{url}b"))


@pytest.mark.slow
def test_node_accepts_a_new_secret_and_shows_none(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    add(NODE, URL)
    assert add(NODE, URL.replace("HIDE1", "HIDE2")) == 2
    shown = f"{refusal(NODE, OTHER_TENANT)} {caplog.text}"
    assert "Configure the expected store again" in shown
    assert "HIDE" not in shown
    assert location_of(URL)[-16:] not in shown


def test_data_directory_holds_no_secret() -> None:
    add(NODE, URL)
    stored = b"".join(each.read_bytes() for each in NODE.rglob("*") if each.is_file())
    assert URL.partition(":")[0].encode() in stored
    assert b"HIDE" not in stored


@pytest.mark.slow
def test_reset_of_a_copy_with_the_same_masked_url_spares_the_record() -> None:
    add(NODE, URL)
    assert main(["log", "copy", URL, OTHER_TENANT, "--data-dir", "node"]) == 0
    assert plan_reset(URL.replace("HIDE1", "HIDE2"), data_dir=NODE).entries
    assert not plan_reset(OTHER_TENANT, data_dir=NODE).entries


def test_stores_with_the_same_masked_url_are_not_shared() -> None:
    with (
        closing(open_storage(URL, peer=PEER)) as one,
        closing(open_storage(URL.replace("HIDEuser", "HIDEother"), peer=PEER)) as other,
    ):
        assert one.shared is not other.shared
        assert "HIDE" not in one.key


@pytest.mark.parametrize("url", [mask_url(URL), f"{location_of(URL)}&token=1"])
def test_masked_url_is_not_opened(url: str) -> None:
    with pytest.raises(ConfigError, match="is masked"):
        open_storage(url, peer=PEER)


def test_url_in_a_drivers_error_is_masked() -> None:
    with pytest.raises(StorageUnavailable, match=r"'python://\*\*\*@db.example/app' refused"):
        open_storage(URL.replace("HIDE1", "expired"), peer=PEER)


@pytest.mark.parametrize("method", ["init", "open", "write"])
@pytest.mark.parametrize("kind", ["plain", "mosaik", "own"])
def test_secret_in_a_drivers_error_is_masked_with_its_causes(method: str, kind: str) -> None:
    url = URL.replace("Hosted", "Quoting").replace("HIDE1", "HIDE%2F%40%23")
    with pytest.raises(MosaikError, match="401 for") as raised:
        open_storage(f"{url}&name={method}&mode={kind}", peer=PEER)
    assert "HIDE" not in format_error(raised.value)


def test_configured_options_join_the_url_and_stay_out_of_repr() -> None:
    Path("c.toml").write_text(
        '[storage]\nurl = "x://u:HIDE@h?authToken=1"\n[storage.options]\ntls = true\npoolSize = 1'
    )
    variables = {"AUTHTOKEN": "HIDE&@+", "POOLSIZE": "2", "replicaSet": "rs"}
    environ = {f"MOSAIK_STORAGE__OPTIONS__{name}": value for name, value in variables.items()}
    buckets = {"backup.url": "s3://k:HIDE@b", "snapshots.url": "s3://k:HIDE@b"}
    config = Config.load("c.toml", environ=environ, arguments=buckets)
    query = "tls=true&poolSize=2&authToken=HIDE%26%40%2B&replicaSet=rs"
    assert config.storage.full_url() == f"x://u:HIDE@h?{query}"
    assert "HIDE" not in repr(config)


@pytest.mark.parametrize(
    ("value", "message"), [("", "is empty"), ({}, "must be a string"), ("1", "applies only to")]
)
def test_unusable_configured_option_is_refused(value: object, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Config.load(environ={}, arguments={"storage.options.token": value}).storage.full_url()


def test_only_commands_that_read_default_to_the_configured_store(
    capsys: pytest.CaptureFixture[str],
) -> None:
    add(NODE, f"{HOSTED}&token=HIDE")
    assert main(["log", "inspect"]) == 2
    Path("mosaik.toml").write_text(
        f'[network]\ndata_dir = "node"\n[storage]\nurl = "{HOSTED}"\noptions.token = "HIDE"'
    )
    for command in ("inspect", "verify", "dump", "backup file"):
        assert main(["log", *command.split()]) == 0
    for command in ("log reset --yes", "storage delete --yes", "storage check", "log backup lmdb"):
        assert main(command.split()) != 0
    run_remedy(refusal(NODE, "sqlite"), "copy")
    assert add(NODE, "sqlite") == 2
    assert "HIDE" not in "".join(capsys.readouterr())


@pytest.mark.parametrize("url", ["x://other/d?table=a", "x://h/d", "x://v@h/d?table=a", "a/file"])
def test_configured_credentials_go_to_no_other_store_or_user(url: str) -> None:
    assert with_credentials(url, "x://u:p@h/d?table=a&token=t") == url
