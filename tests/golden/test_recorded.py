"""This version reads what was recorded, and writes the same bytes where an encoding is deterministic."""

from __future__ import annotations

import asyncio
import re
import tarfile
from difflib import unified_diff
from pathlib import Path

import msgspec
import pytest

from mosaik import EncryptionKey, GroupKey
from mosaik.cli import main as mosaik
from mosaik.groups.credential import Credential
from tests.golden import RECORDED
from tests.golden.messages import codecs, library_modules, show
from tests.golden.nodes import VARIANTS, check_node
from tests.golden.record import LISTINGS, encryption_options


@pytest.mark.parametrize("name", LISTINGS)
def test_listing_equals_the_recorded_one(name: str) -> None:
    recorded = (RECORDED / name).read_text().splitlines()
    changes = list(unified_diff(recorded, list(LISTINGS[name]()), n=1, lineterm=""))
    remedy = "If docs/reference/compatibility.md allows this change, run `make golden`:"
    assert not changes, "\n".join([remedy, *changes])


def test_recorded_messages_keep_their_meaning_and_their_bytes() -> None:
    sections = (RECORDED / "messages.txt").read_text().removeprefix("# ").split("\n# ")
    for name, *samples in map(str.splitlines, sections):
        for digits, meaning in (sample.split(" ", 1) for sample in samples):
            value = codecs()[name].decode(bytes.fromhex(digits))
            assert (show(value), codecs()[name].encode(value).hex()) == (meaning, digits), name


@pytest.mark.slow
def test_every_struct_that_is_encoded_by_position_has_a_recorded_sample() -> None:
    sampled = set(re.findall(r"(\w+)\(", (RECORDED / "messages.txt").read_text()))
    missing = {
        f"{module.__name__}.{name}"
        for module in library_modules()
        for name, value in vars(module).items()
        if isinstance(value, type)
        and issubclass(value, msgspec.Struct)
        and value.__module__ == module.__name__
        and value.__struct_config__.array_like
        and not value.__subclasses__()
        and value.__name__ not in sampled
    }
    assert not missing, "add their types to `codecs`, and run `make golden`"


@pytest.fixture
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in a directory with the recorded nodes, their keys and their backups."""
    with tarfile.open(RECORDED / "nodes.tar.xz") as archive:
        # The argument `filter` is missing before Python 3.11.4.
        archive.extraction_filter = lambda member, _: member
        archive.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)


@pytest.mark.usefixtures("unpacked")
@pytest.mark.parametrize(
    ("kind", "name"),
    [(GroupKey, "group.key"), (Credential, "ann.credential"), (EncryptionKey, "encryption.key")],
)
def test_recorded_key_file_is_written_back_unchanged(
    kind: type[GroupKey | Credential | EncryptionKey], name: str
) -> None:
    kind.from_file(Path("keys", name)).write_file(name)
    assert Path(name).read_bytes() == Path("keys", name).read_bytes()


@pytest.mark.usefixtures("unpacked")
@pytest.mark.parametrize("variant", VARIANTS)
def test_recorded_node_starts_with_its_state(variant: str) -> None:
    asyncio.run(check_node(Path("keys"), Path(variant), variant, is_new_cluster=False))


@pytest.mark.usefixtures("unpacked")
@pytest.mark.parametrize("variant", VARIANTS)
def test_recorded_backup_restores_its_state(variant: str) -> None:
    command = ["log", "restore", f"{variant}.backup", "sqlite", "--data-dir", "restored"]
    for group in Path("groups").read_text().split():
        command += ["--group", group]
    assert mosaik([*command, "--new-cluster", "--yes", *encryption_options(variant)]) == 0
    asyncio.run(check_node(Path("keys"), Path("restored"), variant, is_new_cluster=True))
