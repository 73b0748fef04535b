"""Runs workloads on one cluster through rounds of faults.

Theory of operation
-------------------
Each workload has a group of its own, with its own machine and settings. The groups share three processes
and their stores, so every fault hits them all. A round has one fault:

1. Every workload begins its `load`, and the one whose fault it is waits in `warm_up`.
2. `Cluster.faults` injects the fault, and heals the cluster.
3. Every group must come online, and every workload must `recover`.
4. The loads end, and every workload makes its `check`.

The workloads take turns in an order that the seed draws. If there are several, the built-in kinds get a turn
too. Once no workload has a fault left, each checks the whole run in `finish`.
The seed does not replay timing. Nothing repairs a group: a node that exits on its own fails the run.
"""

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing
from itertools import cycle
from pathlib import Path
from random import Random
from typing import Any, Final, cast

from mosaik._util.loops import run_together
from mosaik.testing import Cluster
from tests.campaigns import member
from tests.campaigns.faults import BUILT_IN, Fault
from tests.campaigns.group import CampaignGroup
from tests.campaigns.workload import Campaign, Workload

_ROOT: Final = Path(__file__).parents[2]


async def run(
    directory: Path,
    *workloads: Workload,
    seed: int = 0,
    faults: int | None = None,
    seconds: float = 0,
    storage: str = "sqlite",
) -> Counter[str]:
    """Run the workloads, and raise the error of the first check that fails.

    Args:
        faults: The least number of faults of each workload. The default is one of each kind.
        seconds: The least duration. A workload whose options give its size may run out of faults before.
        storage: As for `Cluster`.

    Returns:
        The counters. If there are several workloads, each begins with the name of one.

    Raises:
        ValueError: These workloads cannot run together.
    """
    campaign = Campaign(seed, faults, seconds)
    cluster = _make_cluster(directory, workloads, storage)
    for workload in workloads:
        _add_group(campaign, cluster, workload)
    try:
        async with AsyncExitStack() as stack:
            for workload in workloads:
                await workload.prepare(stack)
            _configure_nodes(cluster, workloads)
            await stack.enter_async_context(cluster)
            await stack.enter_async_context(campaign.tasks)
            await _all(group.wait_online() for group in campaign.groups)
            for workload in workloads:
                await workload.open(stack)
            await _run_rounds(campaign, workloads)
            for workload in sorted(workloads, key=lambda it: it.ends_nodes):
                await workload.finish()
    except ExceptionGroup as errors:
        error = _unwrap(errors)
        raise error from error.__cause__
    if len(workloads) == 1:
        return workloads[0].counts
    return Counter({f"{it.name}: {key}": it.counts[key] for it in workloads for key in it.counts})


def _make_cluster(directory: Path, workloads: Sequence[Workload], storage: str) -> Cluster:
    first = workloads[0]
    wrapper = first.wrapper
    if len(workloads) > 1:
        wrapper = [sys.executable, "-m", member.__name__]
        if len({each.name for each in workloads}) < len(workloads):
            raise ValueError("name each workload only once")
        for each in workloads:
            if each.runs_alone:
                raise ValueError(f"run {each.name} alone, because {each.runs_alone}")
    variables = [f"{name}={value}" for each in workloads for name, value in each.environ.items()]
    return Cluster(
        directory,
        storage=storage,
        consensus=first.consensus,
        wrapper=["env", *variables, *wrapper] if variables else wrapper,
        instrumented=len(workloads) > 1 or first.instrumented,
        path=[_ROOT],
        start_timeout=max(each.timeout for each in workloads),
    )


def _add_group(campaign: Campaign, cluster: Cluster, workload: Workload) -> None:
    group = CampaignGroup(cluster, workload.name if campaign.groups else "", workload.timeout)
    consensus = {"bootstrap_expect": len(cluster.nodes), **workload.consensus}
    for node in cluster:
        group.section(node)["machine"] = workload.machine
        group.settings[node] |= {"consensus": consensus, "snapshots": workload.snapshots}
    campaign.groups.append(group)
    workload.attach(campaign, group)


def _configure_nodes(cluster: Cluster, workloads: Sequence[Workload]) -> None:
    first = workloads[0]
    for node in cluster:
        if len(workloads) > 1:
            groups = {
                it.group.name: it.group.settings[node] | {"setup": it.setup} for it in workloads
            }
            node.data_dir.with_suffix(member.GROUPS_SUFFIX).write_text(json.dumps(groups))
        else:
            node.settings.update(first.group.settings[node])
            if first.setup:
                node.settings["group"]["setup"] = first.setup


async def _run_rounds(campaign: Campaign, workloads: Sequence[Workload]) -> None:
    rng = Random(campaign.seed)
    built_in = cycle(rng.sample(BUILT_IN, len(BUILT_IN)))

    async def run_round(owner: Workload, fault: Fault) -> None:
        campaign.target = owner.group
        timeout = max(each.round_timeout for each in workloads)
        async with asyncio.timeout(timeout), AsyncExitStack() as loads:
            for each in workloads:
                await loads.enter_async_context(each.load())
            await _inject(owner, fault, rng.getrandbits(32))
            await _all(group.wait_online() for group in campaign.groups)
            await _all(each.recover() for each in workloads)
        await _all(each.check() for each in workloads)
        campaign.rounds += 1

    async with AsyncExitStack() as stack:
        plans = {it: await stack.enter_async_context(aclosing(it.faults())) for it in workloads}
        while plans:
            for owner in rng.sample(list(plans), len(plans)):
                if fault := await anext(plans[owner], None):
                    await run_round(owner, fault)
                    owner.counts.update(("faults", fault.name))
                else:
                    del plans[owner]
            if plans and len(workloads) > 1:
                await run_round(workloads[0], next(built_in))


async def _inject(owner: Workload, fault: Fault, seed: int) -> None:
    warm_up = owner.campaign.tasks.create_task(owner.warm_up())

    async def special(*_: object) -> None:
        assert fault.inject is not None
        await warm_up  # It has run while `Cluster.faults` waited for a write.
        await fault.inject()
        # `Cluster.faults` would restart one that the kernel has killed, or that has stopped cleanly.
        assert all(node.is_running for node in owner.cluster), "a member exited on its own"

    special.__name__ = f"{owner.name}: {fault.name}"
    kinds: list[Any] = [special]
    if fault.inject is None:
        kinds = [fault.name]
        await warm_up
    async with owner.cluster.faults(
        count=1, seed=seed, kinds=kinds, timeout=owner.timeout
    ) as faults:
        while not faults.done:
            await asyncio.sleep(0.02)
    print(f"{owner.campaign.elapsed:5.0f} s  {faults.injected[0]}", file=sys.stderr)


async def _all(steps: Iterable[Coroutine[Any, Any, None]]) -> None:
    await run_together(steps, until=asyncio.FIRST_EXCEPTION)


def _unwrap(error: Exception) -> Exception:
    """Return a lone error without the groups of the loads around it, but with their notes."""
    errors = cast("Sequence[Exception]", getattr(error, "exceptions", ()))
    if len(errors) != 1:
        return error
    for note in getattr(error, "__notes__", ()):
        errors[0].add_note(note)
    return _unwrap(errors[0])
