"""Celery workers. The broker only wakes them, so a message that it loses or repeats does no harm."""

import os
from contextlib import suppress
from pathlib import Path

from celery import Celery
from jobs import Channel, Expired, Job, Jobs

from mosaik.blocking import Client

VISIBILITY_TIMEOUT = float(os.environ.get("JOBS_VISIBILITY_TIMEOUT", "30"))

app = Celery("worker", broker="redis://127.0.0.1:6379")  # CELERY_BROKER_URL overrides it.
# Nobody announces a job that a timer has made ready again, so the workers also look every second.
app.conf.beat_schedule = {
    "poll": {"task": "worker.drain", "schedule": 1, "options": {"expires": 5}}
}
client = Client.from_config(
    "client.toml", machine=Jobs()
)  # Each forked process connects by itself.


def deliver(job: Job) -> None:
    """Stand in for a mail server or a gateway. A real one should drop a repeat of `job.id`."""
    if job.channel not in list(Channel):  # Newer code submitted it, and this is a `mosaik.Unknown`.
        raise NotImplementedError(f"this worker is too old for {job.channel}")
    with Path("outbox", job.channel.value).open("a") as outbox:
        outbox.write(f"{job.id} {job.text}\n")


@app.task
def drain() -> None:
    """Run jobs until none is ready. If this dies or loses the group, the job's timer takes over."""
    while job := client.execute(Jobs.take(VISIBILITY_TIMEOUT)).result:
        try:
            deliver(job)
            report = Jobs.finish(job.id, job.attempt)
        except Exception as error:  # noqa: BLE001
            report = Jobs.fail(job.id, job.attempt, repr(error))
        with suppress(Expired):
            client.execute(report)
