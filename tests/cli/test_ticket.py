"""``mosaik key`` and ``mosaik ticket``: from generating a key to verifying a ticket."""

import io
import json
from pathlib import Path

import jwt
import pytest

from mosaik.cli import main
from mosaik.groups import GroupKey
from mosaik.primitives.peer import SecretKey
from tests.platforms import needs_posix

Capsys = pytest.CaptureFixture[str]
PEER = SecretKey.from_bytes(bytes(range(32))).peer.hex()
OTHER = SecretKey.from_bytes(bytes(range(1, 33))).peer.hex()


def run_cli(capsys: Capsys, *arguments: str, status: int = 0) -> str:
    assert main(list(arguments)) == status
    out, err = capsys.readouterr()
    return out if status == 0 else out + err


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", ["eddsa", "es256", "es384", "es512", "hs256", "hs384", "hs512"])
@needs_posix("file modes")
def test_issued_ticket_can_be_inspected_and_verified(
    kind: str, tmp_path: Path, capsys: Capsys
) -> None:
    signing, public = str(tmp_path / "signing"), str(tmp_path / "public")
    symmetric = kind.startswith("hs")
    more = [] if symmetric else ["--public", public]
    run_cli(capsys, "key", "generate", signing, "--kind", kind, *more)
    assert (tmp_path / "signing").stat().st_mode & 0o777 == 0o600
    verifying = signing if symmetric else public
    token = run_cli(
        capsys, "ticket", "issue", "--key", signing, "--peer", PEER, "--issuer", "me",
        "--expires-in", "6h", "--claim", "role=reader", "--claim", "level=3",
    ).strip()  # fmt: skip
    shown = json.loads(run_cli(capsys, "ticket", "inspect", token, "--json"))["claims"]
    assert (shown["iss"], shown["sub"], shown["role"], shown["level"]) == ("me", PEER, "reader", 3)
    assert shown["exp"] - shown["iat"] == 6 * 3600
    assert "not verified" in run_cli(capsys, "ticket", "inspect", token)
    judge = ["ticket", "verify", token, "--key", verifying]
    assert run_cli(capsys, *judge, "--peer", PEER, "--issuer", "me").startswith("valid until 2")
    assert "rejected" in run_cli(capsys, *judge, "--peer", OTHER, status=1)
    assert "rejected" in run_cli(capsys, *judge, "--peer", PEER, "--issuer", "you", status=1)
    report = json.loads(run_cli(capsys, *judge, "--peer", OTHER, "--json", status=1))
    assert report["valid"] is False


def test_inspect_shows_unusual_claims_apart_from_the_header(capsys: Capsys) -> None:
    claims = {"exp": 1_800_000_000_000, "alg": "other", "\x1b[2J": "\x1b[2J"}
    token = jwt.encode(claims, jwt.Key.load("k" * 32, "HS256"), headers={"kid": "a"})
    shown = json.loads(run_cli(capsys, "ticket", "inspect", token, "--json"))
    assert shown == {"header": {"alg": "HS256", "kid": "a", "typ": "JWT"}, "claims": claims}
    text = run_cli(capsys, "ticket", "inspect", token)
    assert "after the year 9999" in text
    assert "\\x1b[2J" in text


def test_key_show_omits_secret(tmp_path: Path, capsys: Capsys) -> None:
    group, signing, public = (str(tmp_path / name) for name in ("group", "signing", "public"))
    run_cli(capsys, "key", "generate", group)
    run_cli(capsys, "key", "generate", signing, "--kind", "es256", "--public", public)
    secret = GroupKey.from_file(group).reveal()
    shown = json.loads(run_cli(capsys, "key", "show", group, "--json"))
    assert shown == {
        "kind": "group key",
        "fingerprint": GroupKey.from_secret(secret).fingerprint.hex(),
    }
    assert secret not in run_cli(capsys, "key", "show", group)
    one, other = (
        json.loads(run_cli(capsys, "key", "show", each, "--json")) for each in (signing, public)
    )
    assert (one["kind"], other["kind"]) == ("signs tickets", "verifies tickets")
    assert one["fingerprint"] == other["fingerprint"]


@needs_posix("file modes")
def test_world_readable_secret_key_is_refused(tmp_path: Path, capsys: Capsys) -> None:
    signing = tmp_path / "signing"
    run_cli(capsys, "key", "generate", str(signing), "--kind", "hs256")
    signing.chmod(0o644)
    out = run_cli(capsys, "ticket", "issue", "--key", str(signing), "--peer", PEER, status=1)
    assert "chmod 600" in out
    assert "chmod 600" in run_cli(capsys, "key", "show", str(signing), status=1)


def test_key_generate_refuses_existing_file(tmp_path: Path, capsys: Capsys) -> None:
    path = str(tmp_path / "key")
    run_cli(capsys, "key", "generate", path, "--kind", "eddsa")
    assert "exists" in run_cli(capsys, "key", "generate", path, status=1).lower()


def test_invalid_arguments_are_explained(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "key")
    assert "no public key" in run_cli(
        capsys, "key", "generate", path, "--public", path + "2", status=2
    )
    run_cli(capsys, "key", "generate", path, "--kind", "eddsa")
    issue = ["ticket", "issue", "--key", path, "--peer"]
    assert "64 hex digits" in run_cli(capsys, *issue, "invalid", status=2)
    assert "90s, 15m, 6h or 30d" in run_cli(capsys, *issue, PEER, "--expires-in", "soon", status=2)
    assert "NAME=VALUE" in run_cli(capsys, *issue, PEER, "--claim", "x", status=2)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("no.é".encode())))
    assert "cannot parse the ticket" in run_cli(capsys, "ticket", "inspect", "-", status=1)
    assert "is a file; pass the token itself" in run_cli(
        capsys, "ticket", "inspect", path, status=1
    )
