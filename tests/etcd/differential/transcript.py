"""Records what etcd answers, and finds where another server answers otherwise."""

import difflib
import json
from collections.abc import Iterator
from compression import zstd
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from tests.etcd.differential.endpoint import Endpoint
from tests.etcd.differential.normal_form import Json, Step
from tests.etcd.differential.workload import Workload

Transcript = list[tuple[Step, Json]]

#: The replies of etcd 3.4.23, as JSON. `zstd -dc` shows them.
RECORDED: Final = Path(__file__).with_name("etcd-3.4.23.json.zst")


def record(address: str, seed: int, requests: int, *, expiry: bool) -> Transcript:
    """Send at least this many requests to an empty server."""
    transcript: Transcript = []

    def ask(step: Step) -> Json:
        reply = endpoint.perform(step)
        assert "no reply" not in reply, (step, reply)
        transcript.append((step, reply))
        return reply

    with closing(Endpoint(address)) as endpoint:
        workload = Workload(seed, ask)
        episodes = [workload.large_values, workload.many_keys, *[workload.expiry] * expiry]
        sent = 0
        while sent < requests:
            before = len(transcript)
            workload.step()
            if episodes and sent > requests * (1 - 0.05 * len(episodes)):
                episodes.pop()()
            sent += count_requests(transcript[before:])
        workload.finish()
    return transcript


def count_requests(transcript: Transcript) -> int:
    """Count the steps that send something."""
    return sum(
        bool(step.body) if step.method == "Watch" else " " not in step.method
        for step, _ in transcript
    )


def differences(address: str, transcript: Transcript) -> Iterator[str]:
    """Replay a transcript against an empty server, and describe each reply that differs."""
    with closing(Endpoint(address)) as endpoint:
        for number, (step, expected) in enumerate(transcript):
            reply = endpoint.perform(step)
            if reply != expected:
                lines = difflib.unified_diff(_lines(expected), _lines(reply), "etcd", "mosaik", n=4)
                request = msgspec.json.encode(step).decode()
                yield f"step {number}: {request[:2000]}\n{''.join(list(lines)[:40])}"
                if "no reply" in reply or _has_diverged(expected, reply):
                    return


def _has_diverged(expected: Json, reply: Json) -> bool:
    """Return True if the stores differ, so that further differences would say nothing new."""
    revisions = {each["header"].get("revision") for each in (expected, reply) if "header" in each}
    return len(revisions) > 1


def _lines(reply: Json) -> list[str]:
    return f"{json.dumps(reply, indent=1, sort_keys=True)}\n".splitlines(keepends=True)


def save(transcript: Transcript) -> None:
    RECORDED.write_bytes(zstd.compress(msgspec.json.encode(transcript), 19))


def load() -> Transcript:
    return msgspec.json.decode(zstd.decompress(RECORDED.read_bytes()), type=Transcript)
