"""Logs that the manifest does not list, because the data directory is older than the manifest.

Before such a node starts an empty log, the other stores that have a watermark in its data directory are
searched for the group. A store that left nothing in the data directory cannot be found this way.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from shlex import quote

from mosaik.errors import MosaikError, StorageError, UnexpectedStore
from mosaik.primitives.ids import short
from mosaik.storage.contract import LogIdentity
from mosaik.storage.data_dir.manifest import Manifest, same_location
from mosaik.storage.engine import Probe
from mosaik.storage.offline import open_offline
from mosaik.storage.store.format.watermark import Watermark
from mosaik.storage.url import StorageURL


def check_unlisted_logs(
    manifest: Manifest, identity: LogIdentity, url: str, probe: Probe | None, *, durable: bool
) -> None:
    """Refuse to start an empty log if another store of the node holds acknowledged entries of it.
    Blocks.

    Args:
        manifest: The manifest of the node's data directory.
        identity: The log, which has no entry in the manifest.
        url: The configured store, which does not hold the log.
        probe: What is known about that store's files.
        durable: Whether that store is durable.

    Raises:
        UnexpectedStore: Another store holds the log.
    """
    own = probe.watermark if probe is not None else None
    found = f"this node is configured with {url}, which holds no log of this group"
    option = f"--data-dir {quote(str(manifest.data_dir))}"
    for path, remote, groups in _watermarks(manifest.data_dir, identity.peer, own):
        recorded = manifest.entries()
        if remote:
            # The server cannot be asked, and the group's id may have changed since. So the first durable
            # log of a directory is presumed to be the one on the server.
            if identity.group in groups or (durable and not recorded):
                raise UnexpectedStore(
                    f"{path} shows that this node has a log on a database server, but {found}. Configure "
                    "that server again; `mosaik log copy` can move its store. To give that log up and "
                    "start with an empty one, delete the file",
                    expected=str(path),
                    found=found,
                )
            continue
        other = _url_of(path)
        if any(same_location(other, each) for each in (url, *(entry.url for entry in recorded))):
            continue
        if (group := _group_in(other, identity, groups, durable)) is not None:
            copy = f"mosaik log copy {quote(other)} {quote(url)} {option}"
            raise UnexpectedStore(
                f"the log of group {short(group)} is in {other}, but {found}. Configure that store "
                f"again{f', or move the log with `{copy}`' if durable else ''}. To give that log up and "
                "start with an empty one, losing what no other member holds, run "
                f"`mosaik log reset {quote(other)} {option} --group {short(group)}`",
                expected=other,
                found=found,
            )


def _watermarks(
    data_dir: Path, peer: bytes, own: Path | None
) -> Iterator[tuple[Path, bool, set[bytes]]]:
    """Yield the node's other watermarks: path, whether the store is remote, and the groups with entries."""
    for path in sorted([*data_dir.glob("*.watermark"), *data_dir.glob("*/mosaik.watermark")]):
        if own is not None and path.resolve() == own.resolve():
            continue
        if path.name.endswith(".mosaik.watermark"):
            # This is an application's `Storage`. Those were introduced after the manifest.
            continue
        try:
            watermark = Watermark.open(path)
        except StorageError:
            continue  # The error is reported when that store is opened.
        if watermark is None:
            continue
        with closing(watermark):
            header = watermark.header
            groups = {group for group in watermark.logs if watermark.mark(group).last_id.index}
        if groups and header.peer in {peer, bytes(32)}:
            yield path, bool(header.open_epoch), groups  # Only remote stores have epochs.


def _url_of(watermark: Path) -> str:
    """Return the URL of a watermark's store, inferred from the store's files or its default name."""
    in_directory = watermark.name == "mosaik.watermark"
    path = watermark.parent if in_directory else watermark.with_suffix("")
    scheme = "sqlite" if path.suffix == ".db" else path.stem
    for name, backend in (("data.mdb", "lmdb"), ("CURRENT", "rocksdb")):
        if in_directory and (path / name).exists():
            scheme = backend
    return StorageURL.from_path(scheme, path.absolute()).text()


def _group_in(url: str, identity: LogIdentity, groups: set[bytes], durable: bool) -> bytes | None:
    """Return the id under which a store holds entries of the group. Older versions used other ids."""
    with suppress(MosaikError), open_offline(url) as store:
        for stored in store.logs():
            # A volatile group with another state machine is an independent group, on every start.
            same = durable or stored.components.get("machine") == identity.components.get("machine")
            if stored.key == identity.key and stored.group in groups and same:
                return stored.group
        return None
    return identity.group if identity.group in groups else None  # The store cannot be read.
