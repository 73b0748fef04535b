"""A rolling upgrade under load from clients of both releases, with a rollback halfway.

``python -m tests.golden.previous_release.upgrade BACKEND`` runs it, and prints the counters as JSON.
``make soak PART=upgrade`` does so on every backend, with and without encryption.
"""

import argparse
from collections.abc import Awaitable, Callable, Sequence
from itertools import product
from pathlib import Path

import pytest

from mosaik.errors import StorageMismatch
from mosaik.testing import assert_replicas_agree, read_log
from tests.campaigns.command_line import print_counts, storage_of
from tests.golden.previous_release.client import TIMEOUT, trace_id_of
from tests.golden.previous_release.deployment import Deployment
from tests.golden.previous_release.machines import Ledger, read_tokens
from tests.golden.previous_release.releases import Releases, prepare_releases
from tests.storage.stores import encrypted_stores

#: A plugin that has only the five methods of `Storage`.
JOURNAL = "python://?class=examples.journal:Journal"


async def _drop_the_old_protocol(deployment: Deployment, releases: Releases) -> None:
    """Once a newer version is recorded, a release may drop the old one. Then it is too late to go back."""
    first, second, third = deployment.cluster
    for node in third, second, first:
        await deployment.replace(node, releases.next)
    await deployment.wait_for_protocol(releases.next.protocols.highest)
    await deployment.replace(first, releases.later)
    await deployment.replace(second, releases.later)
    await deployment.fail_to_replace(third, releases.old)
    await deployment.serve(leader=third)


async def _upgrade_the_last_member(deployment: Deployment, releases: Releases) -> None:
    *_, last = deployment.cluster
    await deployment.replace(last, releases.new)
    await deployment.serve(leader=last)


async def upgrade(
    deployment: Deployment,
    releases: Releases,
    ending: Callable[[Deployment, Releases], Awaitable[None]] = _drop_the_old_protocol,
) -> dict[str, int]:
    """Replace each member, check everything after each step, and return the counters."""
    old, new = releases.old, releases.new
    first, second, third = deployment.cluster
    clients = {"old-client": old, "new-client": new}
    async with deployment.running(members=old, clients=clients):
        # One new member, which gets a snapshot from an old one, and then leads both.
        await deployment.replace(first, new, by_snapshot=True)
        await deployment.serve(leader=first)
        assert await first.query(Ledger.traced()), "no trace has reached a timer in the mixed group"

        # Two new members. The second replays the log that it wrote when it was old.
        await deployment.replace(second, new)

        # The old member falls behind, gets a snapshot from a new one, and leads from that state.
        await deployment.replace(third, old, by_snapshot=True)
        await deployment.serve(leader=third)

        # Both go back, and the old release leads from the stores and snapshots of the new one.
        await deployment.replace(first, old)
        await deployment.replace(second, old)
        await deployment.serve(leader=second)

        # No old member is left, but the old client is.
        for node in deployment.cluster:
            await deployment.replace(node, new)
        if new.protocols.highest > old.protocols.highest:
            await deployment.wait_for_protocol(new.protocols.highest)
        await deployment.serve(leader=second)

        # The last member goes back too, and leads from a snapshot that records the new protocol version.
        await deployment.replace(third, old)
        await deployment.serve(leader=third)

        await ending(deployment, releases)
        await assert_replicas_agree(deployment.cluster)

        receipts, _ = await first.query(Ledger.contents())
        traced = await first.query(Ledger.traced())
        notified = await first.query(Ledger.notifications())
        fed_between, misordered = await first.query(Ledger.notes())

        # Every member rewrites the store that the old release has created. The plugin has no `rewrite`.
        purge = await deployment.operators[0].purge()
        on_plugin = [
            each for each in deployment.cluster if each.settings["storage"]["url"] == JOURNAL
        ]
        assert {*purge.outstanding} == {each.peer.hex() for each in on_plugin}, purge.obstacles
        for node in deployment.cluster:
            await node.wait_online(timeout=TIMEOUT)
            kept, _ = await node.query(Ledger.contents(), timeout=TIMEOUT)
            assert kept == receipts
    first_group, second_group = read_tokens(deployment.cluster.directory).values()
    for used in first_group, second_group:
        tokens = [token for token, _ in used]
        assert tokens == sorted({*tokens}), f"a token of while_leader did not rise: {used}"
        assert {Path(source) for _, source in used} >= {old.source, new.source}
    assert {Path(source) for _, source in notified} >= {old.source, new.source}
    pairs = {(each.payment.payer, Path(each.leader)) for each in receipts}
    assert pairs >= {(client, leader.source) for client in clients for leader in (old, new)}
    assert not misordered, "commands of feed were applied twice or out of order"
    both = str(old.source), str(new.source)
    assert {*fed_between} >= {*product(both, both)}
    for receipt, timer_trace in traced:
        assert timer_trace == receipt.trace_id == trace_id_of(receipt.payment), receipt
    return {"upgrades": 1, "payments": len(receipts), "traced timers": len(traced)}


async def upgrade_with_encryption(
    directory: Path, stores: Sequence[str], *, backup: bool = False
) -> dict[str, int]:
    """With a `backup`, which the old release must restore to the end, the old protocol stays."""
    deployment = Deployment(directory, stores, backup=backup)
    ending = _upgrade_the_last_member if backup else _drop_the_old_protocol
    with encrypted_stores():
        counts = await upgrade(deployment, prepare_releases(directory), ending)
    for node in deployment.cluster:
        with pytest.raises(StorageMismatch, match="no key was given"):
            read_log(node.settings["storage"]["url"], data_dir=node.data_dir)
    return counts


def _main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("backend")
    parser.add_argument("--encrypted", action="store_true")
    options = parser.parse_args()

    async def run(directory: Path) -> dict[str, int]:
        if options.encrypted:
            return await upgrade_with_encryption(directory, [storage])
        return await upgrade(Deployment(directory, [storage]), prepare_releases(directory))

    with storage_of(options.backend) as storage:
        print_counts("upgrade", run)


if __name__ == "__main__":
    _main()
