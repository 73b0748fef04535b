"""The limits of memory, read from imitations of the kernel's files."""

import mmap
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mosaik._system import memory
from mosaik._system.memory import memory_limits
from tests.platforms import needs_linux

pytestmark = needs_linux("control groups")

UNLIMITED = "9223372036854771712"


@pytest.fixture(autouse=True)
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "_PROC", tmp_path)


def cgroups(
    root: Path, membership: str, mount: str, files: dict[str, str]
) -> list[tuple[int, int | None]]:
    """Write the files, and return the size and use of each control group's limit."""
    mounts = f"20 1 8:1 / / rw - ext4 /dev/sda rw\n30 20 0:9 {mount.format(root / 'fs')}\n"
    named = {f"fs/{name}": text for name, text in files.items()}
    for name, text in {"self/cgroup": membership, "self/mountinfo": mounts, **named}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return [(each.size, each.used) for each in memory_limits() if each.name == "control group"]


def test_version_2_counts_ancestors_and_throttling_but_no_cache(tmp_path: Path) -> None:
    files = {
        "pod/app/node/memory.max": "max\n",
        "pod/app/memory.max": "9000\n",
        "pod/app/memory.high": "8000\n",
        "pod/app/memory.current": "7900\n",
        "pod/app/memory.stat": "file 7100\nactive_file 4000\ninactive_file 3000\nslab_reclaimable 200\n",
        "pod/memory.max": "10000\n",
        "pod/memory.current": "9500\n",
        "pod/memory.stat": "active_file 500\n",
    }
    found = cgroups(tmp_path, "0::/pod/app/node\n", "/ {} rw shared:9 - cgroup2 cgroup2 rw", files)
    assert found == [(8000, 700), (10000, 9000)]


def test_version_1_in_a_container_counts_a_hidden_ancestor_and_shared_memory(
    tmp_path: Path,
) -> None:
    stat = "total_cache 4000\ntotal_rss 500\ntotal_shmem 100\nhierarchical_memory_limit {}\n"
    files = {
        "node/memory.limit_in_bytes": "3000",
        "node/memory.stat": stat.format(3000),
        "memory.limit_in_bytes": UNLIMITED,
        "memory.stat": stat.format(5000),
    }
    membership, mount = (
        "4:memory:/docker/a/node\n0::/\n",
        "/docker/a {} rw - cgroup cgroup rw,memory",
    )
    assert cgroups(tmp_path, membership, mount, files) == [(3000, 600), (5000, 600)]


def test_group_without_a_limit_or_with_garbled_files_is_left_out(tmp_path: Path) -> None:
    files = {"a/memory.limit_in_bytes": "?", "memory.limit_in_bytes": UNLIMITED}
    assert cgroups(tmp_path, "4:memory:/a\n", "/ {} rw - cgroup cgroup rw,memory", files) == []


def test_machine_counts_what_the_kernel_can_reclaim_as_available(tmp_path: Path) -> None:
    (tmp_path / "meminfo").write_text("MemFree: 1 kB\nMemAvailable: 100 kB\n")
    machine = memory_limits()[0]
    assert (machine.name, machine.used) == ("machine", machine.size - 102_400)


@pytest.mark.slow
def test_limit_on_the_address_space_is_compared_with_the_mapped_size() -> None:
    program = """
import mmap, resource
from mosaik._system.memory import memory_limits
resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))
untouched = mmap.mmap(-1, 1 << 30, prot=0)
name, size, used = memory_limits()[-1]
assert (name, size) == ("address space", 4 << 30) and used > 1 << 30
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_private_bytes_leave_out_mapped_files(tmp_path: Path) -> None:
    (tmp_path / "self").mkdir()
    (tmp_path / "self/statm").write_text("900 500 200 1 0 400 0\n")
    assert memory.private_bytes() == 300 * mmap.PAGESIZE


def test_touched_bytes_count_only_for_the_thread_that_touched_them() -> None:
    def touch() -> int:
        before = memory.touched_bytes() or 0
        for _ in range(16):  # Each is too small for a huge page.
            with mmap.mmap(-1, 1 << 20) as pages:
                pages.write(bytes(1 << 20))
        return (memory.touched_bytes() or 0) - before

    if (before := memory.touched_bytes()) is None:
        pytest.skip("this kernel counts no page faults")
    with ThreadPoolExecutor() as pool:
        assert pool.submit(touch).result() >= 16 << 20
    assert (memory.touched_bytes() or 0) - before < 8 << 20
