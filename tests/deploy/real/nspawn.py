"""A throwaway machine that runs real systemd, under systemd-nspawn.

The machine boots from the root file system that `MOSAIK_TEST_SYSTEMD_ROOT` names, and never changes it: its
writes go to a temporary directory. Its network namespace has only loopback. The root's overlay and
nspawn's own files in /run exist only in a private mount namespace, which ends with nspawn. The control groups
lie below the test's own, and `Container.destroy` removes them.

Commands reach the machine through the namespaces of its PID 1. Each first looks for a file that only the
machine has, so that none can run on the developer's system.
"""

import os
import subprocess
import uuid
from pathlib import Path
from typing import Final

import pytest

from tests.deploy.hosts import require_program, wait_for

VARIABLE: Final = "MOSAIK_TEST_SYSTEMD_ROOT"
_HOW_TO_MAKE_A_ROOT: Final = (
    "apt-get install debootstrap systemd-container && "
    "debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,sudo,curl,python3-venv "
    f"forky /var/tmp/forky && export {VARIABLE}=/var/tmp/forky"
)
#: The exit status with which nspawn asks to be started again.
_REBOOT: Final = 133
#: In seconds. It only ends a test that hangs.
_TIMEOUT: Final = 300

#: Its arguments are the root file system, the machine's name, and the control groups to join.
_BOOT: Final = """
root=$1 name=$2
shift 2
for group; do echo $$ > "$group/cgroup.procs"; done
mount --bind -o ro "$root" lower
mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged
mount -t tmpfs tmpfs /run
# A real machine does not keep its state on an overlay, and the node would rightly warn about one.
[ -d state ] || cp -a lower/var/lib state
exec systemd-nspawn --quiet --boot --directory=merged --machine="$name" --private-network \
    --register=no --keep-unit --console=passive --link-journal=no --resolv-conf=off \
    --bind-ro="$PWD/shared:/mnt" --bind="$PWD/state:/var/lib"
"""


def require_root_file_system() -> Path:
    """Return the root file system that the user has named, or skip the test."""
    if not os.environ.get(VARIABLE):
        pytest.skip(f"{VARIABLE} names no root file system. As root, run: {_HOW_TO_MAKE_A_ROOT}")
    if os.geteuid() != 0:
        pytest.skip("systemd-nspawn needs root")
    for program in ("systemd-nspawn", "unshare", "nsenter", "setpriv"):
        require_program(program)
    root = Path(os.environ[VARIABLE]).resolve()
    if not (root / "usr/lib/systemd/systemd").exists() or root.samefile("/"):
        pytest.fail(f"{root} is not a separate system with systemd. Run: {_HOW_TO_MAKE_A_ROOT}")
    return root


def _own_control_groups() -> list[Path]:
    """Return this process's group in the unified hierarchy, and then in systemd's old one, if any."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    paths = dict(line.split(":", 2)[1:] for line in lines)
    if Path("/sys/fs/cgroup/cgroup.procs").exists():
        return [Path("/sys/fs/cgroup" + paths[""])]
    if not Path("/sys/fs/cgroup/unified").exists():
        pytest.skip("systemd needs control groups of version 2")
    return [
        Path("/sys/fs/cgroup/unified" + paths[""]),
        Path("/sys/fs/cgroup/systemd" + paths["name=systemd"]),
    ]


class Container:
    """The machine. It sees the directory `shared` as /mnt, and cannot write to it."""

    def __init__(self, root: Path, directory: Path) -> None:
        self.shared = directory / "shared"
        self._root = root
        self._directory = directory
        self._name = f"mosaik-test-{uuid.uuid4().hex[:8]}"
        self._groups = [group / self._name for group in _own_control_groups()]
        self._nspawn: subprocess.Popen[bytes] | None = None
        self._init: str | None = None
        for name in ("shared", "lower", "upper", "work", "merged"):
            (directory / name).mkdir()
            (directory / name).chmod(0o755)
        (self.shared / self._name).touch()

    def boot(self) -> None:
        for group in self._groups:
            group.mkdir()
        # At SIGTERM, nspawn shuts the machine down. So it also ends if the test is killed.
        launcher = ["setpriv", "--pdeathsig", "TERM", "unshare", "--mount"]
        nspawn = self._nspawn = subprocess.Popen(
            [*launcher, "sh", "-ec", _BOOT, "-", self._root, self._name, *self._groups],
            cwd=self._directory,
            env={"PATH": os.environ["PATH"], "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )

        def has_booted() -> bool:
            assert nspawn.poll() is None, "systemd-nspawn has ended; see its standard error"
            self._init = self._init or self._find_init()
            if self._init is None:
                return False
            state = self.attempt("systemctl is-system-running --wait").stdout.strip()
            return state in ("running", "degraded")

        wait_for(has_booted, _TIMEOUT)

    def reboot(self) -> None:
        assert self._nspawn
        self.attempt("systemctl reboot")  # The shutdown may kill the command.
        assert self._nspawn.wait(_TIMEOUT) == _REBOOT
        self.destroy()
        self.boot()

    def destroy(self) -> None:
        """Kill every process of the machine, and remove its control groups."""
        self._init = None
        unified = self._groups[0]
        if unified.exists():
            (unified / "cgroup.kill").write_text("1")
            wait_for(lambda: "populated 0" in (unified / "cgroup.events").read_text())
        if self._nspawn:
            self._nspawn.kill()
            self._nspawn.wait()
        for group in self._groups:
            for path, _, _ in os.walk(group, topdown=False):
                Path(path).rmdir()

    def _find_init(self) -> str | None:
        """Return the id that the machine's PID 1 has outside, once it runs systemd."""
        path = self._groups[0] / "payload/init.scope/cgroup.procs"
        pids = path.read_text().split() if path.exists() else []
        # systemd's children are in this group too, for a moment.
        return pids[0] if len(pids) == 1 else None

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell script as root in the machine. Its standard error is a part of `stdout`."""
        assert self._init, "the machine does not run"
        guarded = f"test -e /mnt/{self._name}\n{script}"
        return subprocess.run(
            ["nsenter", "--target", self._init, "--all", "sh", "-ec", guarded],
            env={"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"},
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_TIMEOUT,
        )

    def run(self, script: str, stdin: str = "") -> str:
        """Run a shell script that must succeed, and return its output."""
        done = self.attempt(script, stdin)
        assert done.returncode == 0, f"{script}\n{done.stdout}"
        return done.stdout.strip()

    def write(self, path: str, text: str) -> None:
        self.run(f'umask 022; mkdir -p "$(dirname {path})"; cat > {path}', text)
