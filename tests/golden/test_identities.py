"""Keys, credentials and ids as the first release wrote them. No release may change them.

They are written out here, so that ``make golden`` cannot record them again.
"""

from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import ConsensusConfig, EncryptionKey, GroupKey, Network
from mosaik.collections import Dict, PriorityQueue, Vec
from mosaik.machines import Counter, KeyValue, Map
from mosaik.protocol.identity.config import GroupConfig
from mosaik.protocol.identity.credential import Credential
from mosaik.transport.identity import Identity
from tests.golden.nodes import Shop

_KEY: Final = GroupKey.from_secret(bytes(range(32)))
#: The successor of that key, in the middle of the rotation.
_GROUP_KEY: Final = (
    "2ac15685c6871af8576f525337ec4652cd2c3034a5ebb763edbf34d5bc5ed282."
    "e99e9e4c987983fd98bd1c321b1baad2089aa42b0ad57fe20c6181a729bdcc3d.1\n"
    "e528e95798037df410543d9f31e396ecdd458d71b157d6014398bae32fb56c65\n"
)
#: The successor has issued it.
_CREDENTIAL: Final = (
    "mosaik-credential-1.k8RXlqNhbm6ld3JpdGWRxARhbm4vwMQg-81565B6hAoUP-ePT3F8Y_iDjqSorqEEN9-fXnLt"
    "O-nEIOmenkyYeYP9mL0cMhsbqtIImqQrCtV_4gxhgacpvcw9xCBCFEGwAog68tPSIz510WONWtpSziFfU7edaLVIGBLa"
    "8cQgbgtzjmO7pyLekjgVDqONgArLON7__fIQUPbMYaH__Z0=\n"
)
_ENCRYPTION_KEY: Final = (
    "mosaik-encryption-key:202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f\n"
)
_NODE_KEY: Final = "898d159d8a4a2ff55ebba65a921d21e8833fd4753a9b38b3b0881f3864d8d5d7\n"


def write_private(path: Path, text: str) -> Path:
    path.write_bytes(text.encode())
    path.chmod(0o600)
    return path


@pytest.mark.parametrize(
    ("kind", "text"),
    [(GroupKey, _GROUP_KEY), (Credential, _CREDENTIAL), (EncryptionKey, _ENCRYPTION_KEY)],
    ids=["group key", "credential", "encryption key"],
)
def test_key_file_is_written_back_unchanged(
    kind: type[GroupKey | Credential | EncryptionKey], text: str, tmp_path: Path
) -> None:
    kind.from_file(write_private(tmp_path / "old", text)).write_file(tmp_path / "new")
    assert (tmp_path / "new").read_bytes() == text.encode()


def test_group_key_issues_the_same_credential(tmp_path: Path) -> None:
    key = GroupKey.from_file(write_private(tmp_path / "key", _GROUP_KEY))
    assert key.issue("ann", role="write", prefixes=["ann/"]).reveal() == _CREDENTIAL.strip()


def test_encryption_key_keeps_its_id(tmp_path: Path) -> None:
    assert (
        EncryptionKey.from_file(write_private(tmp_path / "key", _ENCRYPTION_KEY)).id
        == "574b3a6a356e60bf"
    )


def test_node_key_keeps_its_peer_id(tmp_path: Path) -> None:
    write_private(tmp_path / "key", _NODE_KEY)
    identity = Identity.in_directory(tmp_path)
    identity.close()
    assert identity.peer.hex() == "5641f2eb9e18ed994a7db6fb3b7d96d43b790a09be77b26e5e547e1823492849"


def test_derived_keys_keep_their_fingerprints() -> None:
    keys = _KEY, _KEY.derive("name"), GroupKey.from_passphrase("a golden phrase", salt="s")
    assert [key.fingerprint.hex() for key in keys] == [
        "e99e9e4c987983fd98bd1c321b1baad2089aa42b0ad57fe20c6181a729bdcc3d",
        "342b050f50e6c22b29ce08d6012cb551e727e917594288d7386f58c6f8ed3b54",
        "329eb01bf1d75d8a241b9c70907ed54dbd96d9c735461293adbab3a96804d6fb",
    ]


@pytest.mark.parametrize(
    ("machine", "digits"),
    [
        (Counter(), "a5b6d695e638f2a92c2931c5f44b9dec73da8a6baaf668ae3b167ed1b6b186c6"),
        (KeyValue(), "74f2d593b481892983e6ff3b1875740b0888df56ef0eb1dd3322156dfda52af8"),
        (Map(str, int), "f441d8e2d0bfca0d93580d953664692ca359a4ff149a39d2da41f6b615cf76dc"),
        (Shop(), "648540c684e529c7d0f2bb5bfd0f50b89606e6233518f06db35e5f3dcc1298f0"),
    ],
    ids=["Counter", "KeyValue", "Map", "Machine"],
)
def test_machine_keeps_its_group_id(machine: Any, digits: str) -> None:
    assert GroupConfig(_KEY, ConsensusConfig(), machine.signature(), []).group_id.hex() == digits


async def test_collections_keep_their_group_ids_under_a_rotated_key(tmp_path: Path) -> None:
    """Collections join their groups themselves, so the harness has no part in it."""
    key = GroupKey.from_file(write_private(tmp_path / "key", _GROUP_KEY))
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    async with Network("golden") as network:
        groups = [
            Dict.writer(network, "table", str, int, key=key, consensus=config).group,
            Vec.writer(network, "vector", str, key=key, consensus=config).group,
            PriorityQueue.writer(network, "queue", int, str, str, key=key, consensus=config).group,
        ]
        assert [group.id.hex() for group in groups] == [
            "41a097b79cee8ba126fed3055a0130c81861c65f55570fc26af820337c9a63da",
            "c5eff955f25d6d06de101f455b4a1f49cab8b81c201bb383826b6a0e61aebb78",
            "20d0452d47de50e6ee81d8e93e6387f720336fa85c114e74ac5eaf95d9733061",
        ]
