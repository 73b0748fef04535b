"""etcdctl, which is built on etcd's Go client, works with a member."""

from pathlib import Path

from tests.etcd.servers import address_of, mosaik_members
from tests.etcd.tools.programs import needs, output_of, running
from tests.waiting import until


@needs("etcdctl")
async def test_etcdctl_writes_reads_watches_and_locks(tmp_path: Path) -> None:
    async with mosaik_members(tmp_path, 1) as cluster:
        address, events = address_of(cluster.nodes[0]), tmp_path / "events"
        etcdctl = (
            "etcdctl",
            f"--endpoints={address}",
            "--dial-timeout=30s",
            "--command-timeout=30s",
        )

        async def run(line: str, stdin: str = "") -> list[str]:
            return (await output_of(*etcdctl, *line.split(), stdin=stdin)).split()

        assert await run("put color red") == ["OK"]
        swap = 'value("color") = "red"\n\nput color blue\n\n\n'
        assert await run("txn", swap) == ["SUCCESS", "OK"]
        assert await run("get color --rev=2") == ["color", "red"]
        lease = (await run("lease grant 600"))[1]
        await run(f"put cold yes --lease={lease}")
        assert await run("get co --prefix --keys-only") == ["cold", "color"]
        async with running(events, *etcdctl, "watch", "co", "--prefix", "--rev=3"):
            await run(f"lease revoke {lease}")
            expected = ["PUT", "color", "blue", "PUT", "cold", "yes", "DELETE", "cold"]
            await until(lambda: events.read_text().split() == expected)
        assert await run("lock door echo inside") == ["inside"]
        assert f"http://{address}," in await run("member list")
