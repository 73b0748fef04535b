"""Windows' CPython under Wine, with mosaik from this clone. Everything is kept in ``.mosaik/windows``.

These faults occur in Wine 8.0 even without mosaik. The comments below have those that the set-up removes.

- Wine's C library lacks functions that NumPy needs, so the tests with NumPy are omitted.
- `os.symlink` reports success, but creates nothing, so the tests with symbolic links are omitted.
- A deleted file keeps its name until it is closed, so the tests that replace an open page file are omitted.
  A purge reports a failure while such a file remains.
- A deleted hard link stays until the file is closed under its other name. This is the only fault that the
  library itself works around. A RocksDB store that has discarded its saved copy leaves the copy's empty
  directory behind.
- A port stays in use if its process is killed during a `select` on it. The group of both systems restarts
  its Windows member on a new port. The other tests kill few nodes, and can fail on this.
- Some socket errors have no text, such as 10048 (address in use).
- Without a terminal, Ctrl-Break cannot be sent to a child. The tests raise SIGINT inside the process.
"""

import os
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from importlib.metadata import distributions
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

from tests.landing import ROOT

HOME: Final = ROOT / ".mosaik/windows"
_VERSION: Final = "3.14"
_BASE: Final = HOME / "python"
_VENV: Final = HOME / "venv"
_LINKER: Final = "x86_64-w64-mingw32-ld"
#: How to install each program.
_PROGRAMS: Final = {
    "wine": "apt install --no-install-recommends wine wine64",
    _LINKER: "apt install binutils-mingw-w64-x86-64",
    "micromamba": "see https://mamba.readthedocs.io",
}
#: Wine 8.0 lacks this library, from which wheels built with Rust take random bytes.
_FORWARDER: Final = """\
LIBRARY bcryptprimitives.dll
EXPORTS
ProcessPrng = advapi32.SystemFunction036
"""
#: Wine 8.0 lacks CopyFile2, which shutil does without, and PssCaptureSnapshot, which `os.getppid` calls.
_SITE_CUSTOMIZE: Final = """\
import _winapi, os

vars(_winapi).pop("CopyFile2", None)

def getppid():
    import ctypes
    basic = (ctypes.c_size_t * 6)()  # PROCESS_BASIC_INFORMATION
    query = ctypes.WinDLL("ntdll").NtQueryInformationProcess
    assert query(ctypes.c_void_p(-1), 0, basic, ctypes.sizeof(basic), None) == 0
    return basic[5]

os.getppid = getppid
"""

PYTHON: Final = ("wine", str(_VENV / "Scripts/python.exe"))
#: The program that `PYTHON` launches.
INTERPRETER: Final = ("wine", str(_BASE / "python.exe"))
ENVIRONMENT: Final = {
    "WINEPREFIX": str(HOME / "prefix"),
    "WINEDEBUG": "-all",
    "WINEPATH": f"Z:{_BASE}/Library/bin",
    # Wine's WMI is incomplete, and Python does without it. The others would open dialogs or add menus.
    # RocksDB needs Microsoft's C++ library, which comes with Python.
    # The desktop would keep the pipes of the process that first needs it, so a test would wait forever.
    "WINEDLLOVERRIDES": (
        "wbemprox,mscoree,mshtml,winedbg.exe,winemenubuilder.exe,explorer.exe=;msvcp140=n,b"
    ),
}


def missing_programs() -> list[str]:
    """Return a line with the remedy for each program that is not installed."""
    return [
        f"{name} is missing: {how}" for name, how in _PROGRAMS.items() if not shutil.which(name)
    ]


def run_python(*arguments: str) -> int:
    """Run Windows' Python and return its status. It gets pipes, because Wine passes on no other file."""
    with subprocess.Popen(
        [*PYTHON, *arguments],
        cwd=ROOT,
        env=os.environ | ENVIRONMENT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as child:
        assert child.stdout is not None
        for line in child.stdout:
            print(line.decode(errors="replace").rstrip(), flush=True)
    return child.returncode


@contextmanager
def running_wine() -> Generator[None]:
    """Start Wine, and install Python unless it is up to date. On exit, end the processes of this prefix."""
    Path(ENVIRONMENT["WINEPREFIX"]).mkdir(parents=True, exist_ok=True)
    with _running_server():
        _start("wine", "winecfg", "-v", "win10").wait()
        sources = (ROOT / "pyproject.toml", ROOT / "constraints.txt", Path(__file__))
        wanted = b"".join(path.read_bytes() for path in sources)
        stamp = _VENV / "installed-from"
        if not stamp.exists() or stamp.read_bytes() != wanted:
            print(f"Installing Windows' Python {_VERSION} into {HOME}", flush=True)
            _install_python()
            _install_packages()
            stamp.write_bytes(wanted)
        yield


@contextmanager
def _running_server() -> Generator[None]:
    """Run Wine's server as a child. ``--kill`` finds it by a file lock, which it loses during the tests."""
    _start("wineserver", "--kill").wait()  # An interrupted run may have left one.
    server = _start("wineserver", "--foreground", "--persistent=300")
    try:
        # Signal 0 only probes. A program that finds no server would start its own.
        while _start("wineserver", "-k0").wait():
            if server.poll() is not None:
                sys.exit(f"wineserver failed; see {HOME / 'wine.log'}")
        yield
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(timeout=60)


def _start(*command: str) -> subprocess.Popen[bytes]:
    """Start one of Wine's tools. The services that it starts would keep a pipe open."""
    with (HOME / "wine.log").open("a") as log:
        return subprocess.Popen(command, env=os.environ | ENVIRONMENT, stdout=log, stderr=log)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, env=os.environ | ENVIRONMENT, input=b"", capture_output=True)
    if done.returncode:
        sys.exit(f"{command[0]} failed:\n{(done.stdout + done.stderr).decode(errors='replace')}")


def _install_python() -> None:
    for directory in (_BASE, _VENV):
        shutil.rmtree(directory, ignore_errors=True)
    source = ["--platform=win-64", "--override-channels", "--channel=conda-forge"]
    _run("micromamba", "create", "--yes", "--prefix", _BASE, *source, f"python={_VERSION}")
    # This is pip in Linux's layout. Wine would confuse it with Lib.
    shutil.rmtree(_BASE / "lib", ignore_errors=True)
    definition = HOME / "forwarder.def"
    definition.write_text(_FORWARDER)
    _run(_LINKER, "--shared", "--entry=0", "-o", _BASE / "bcryptprimitives.dll", definition)
    # Developers use a virtual environment, and its python.exe starts a second process.
    _run(*INTERPRETER, "-m", "venv", "--without-pip", f"Z:{_VENV}")


def _install_packages() -> None:
    packages = _VENV / "Lib/site-packages"
    pip = [sys.executable, "-m", "pip", "install", "--no-compile", f"--target={packages}"]
    _run(*pip, "--no-deps", "--no-build-isolation", "--editable", ROOT)
    (packages / "clone.pth").write_text(f"Z:{ROOT}\n")
    (packages / "sitecustomize.py").write_text(_SITE_CUSTOMIZE)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    (installed,) = distributions(path=[str(packages)])
    wanted = _for_windows([*(installed.requires or ()), *project["dependency-groups"]["portable"]])
    locked = HOME / "constraints.txt"
    locked.write_text("\n".join(_for_windows((ROOT / "constraints.txt").read_text().splitlines())))
    target = ["--platform=win_amd64", f"--python-version={_VERSION}", "--only-binary=:all:"]
    _run(*pip, *target, "--constraint", locked, *wanted)


def _for_windows(lines: Iterable[str]) -> Generator[str]:
    """Yield the requirements that apply on Windows. pip would evaluate their markers for Linux."""
    windows = {"sys_platform": "win32", "python_version": _VERSION, "extra": "all"}
    for each in (Requirement(line) for line in lines if not line.startswith("#")):
        if each.marker is None or each.marker.evaluate(windows):
            each.marker = None
            yield str(each)
