"""The renewal of the port's certificate, and the end dates of what its clients use."""

import asyncio
import time
from pathlib import Path

import pytest
import time_machine

from mosaik import GroupKey
from mosaik.etcd import server
from tests.etcd.certificates import Authority
from tests.etcd.support import Failed, connect, etcd_address, with_front
from tests.support.members import Member, Members
from tests.support.probes import replica_of, report_of
from tests.waiting import until


def codes(member: Member) -> list[str]:
    problems = report_of(member.group).problems
    return [each.code for each in problems if each.code.startswith(("certificate", "credential"))]


@pytest.mark.slow_variants
@pytest.mark.parametrize("fault", ["garbage", "missing", "expired"])
async def test_port_serves_renewed_certificate_and_keeps_it_over_bad_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str, members: Members
) -> None:
    monkeypatch.setattr(server, "RELOAD_INTERVAL", 0.02)
    authority = Authority(tmp_path)
    settings = authority.settings()
    file = Path(authority.issue("server", days=-0.5))
    member = await members.start(with_front(**settings))
    await until(lambda: codes(member) == ["certificate_expired"])
    authority.issue("server", days=0.1)
    await until(lambda: codes(member) == ["certificate_expiring"])
    if fault == "expired":
        authority.issue("server", days=-0.5)
    elif fault == "missing":
        await asyncio.to_thread(file.unlink)
    else:
        await asyncio.to_thread(file.write_text, "no certificate")
    await until(lambda: "certificate_not_loaded" in codes(member))
    async with connect(etcd_address(member), authority.context("writer")) as client:
        await client.call("Put", key=b"a")
        authority.issue("server")
        await until(lambda: not codes(member))
        await client.call("Put", key=b"b")


@pytest.mark.slow
async def test_credential_is_reported_before_and_after_its_end_until_renewed(
    members: Members,
) -> None:
    key = GroupKey.generate()
    member = await members.start(with_front(), key=key)
    async with connect(etcd_address(member)) as client:
        await client.log_in(key.issue("app", role="write", expires_in=1000))
        await client.call("Put", key=b"a")
        assert codes(member) == []
        with time_machine.travel(time.time() + 810) as clock:
            assert codes(member) == ["credential_expiring"]
            clock.shift(200)
            with pytest.raises(Failed):
                await client.call("Put", key=b"a")
            await until(lambda: not replica_of(member.group).state.clients)
            assert codes(member) == ["credential_expired"]
            await client.log_in(key.issue("app", role="write", expires_in=1000))
            assert codes(member) == []
