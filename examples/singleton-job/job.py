"""A job that runs on exactly one of three hosts. Each host runs this program, and nothing else."""

import sys
from contextlib import suppress

from mosaik import GroupKey, Offline, OutcomeUnknown, QueryOffline
from mosaik.blocking import KV, Election, LockLease, Network
from mosaik.config import Config
from mosaik.coordination import LeaseIsAlive, Put
from mosaik.errors import LeaseLost
from mosaik.machines import KeyValue

#: Seconds after which the group replaces a host that has stopped renewing its lease.
TTL = 5.0
#: Seconds between two steps of the job.
INTERVAL = 0.5


def run_job(kv: KV, lease: LockLease, host: str) -> None:
    """Continue from the saved progress, for as long as this host holds the lease."""
    saved = kv.get("job/step")
    step = int(saved.value) if saved else 0
    while not lease.lost(timeout=INTERVAL):
        step += 1
        # This host may have been paused since the check above. The condition keeps it from
        # overwriting the progress of its successor.
        progress = Put("job/step", str(step).encode())
        if not kv.transaction(when=[LeaseIsAlive(lease.id)], then=[progress]):
            return
        print(f"step {step} on {host} with token {lease.token}", flush=True)


def main(host: str) -> None:
    """Join the group at the address ``host``, and run the job whenever this host is elected."""
    config = Config.load("mosaik.toml")
    with Network(config=config, listen=host, data_dir=f"data/{host.replace(':', '-')}") as network:
        builder = network.groups().with_key(GroupKey.from_file("group.key"))
        with builder.with_state_machine(KeyValue()).join() as group:
            election = Election(group, "job", ttl=TTL)
            while True:
                # After an outage or a lost lease, campaign again.
                with (
                    suppress(LeaseLost, Offline, OutcomeUnknown, QueryOffline),
                    election.campaign(host.encode()) as lease,
                ):
                    run_job(KV(group), lease, host)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(sys.argv[1])
