"""Choose a snapshot store by its URL."""

from collections.abc import Callable, Mapping
from importlib.metadata import MetadataPathFinder, entry_points
from pathlib import Path
from typing import Final

from mosaik._util.entry_points import load_entry_point
from mosaik._util.validation import did_you_mean
from mosaik.errors import ConfigError, SnapshotUnavailable, StorageError
from mosaik.storage.location import require_unmasked
from mosaik.storage.snapshots.contract import SnapshotStore
from mosaik.storage.snapshots.file import open_file_store
from mosaik.storage.snapshots.memory import open_memory_store
from mosaik.storage.snapshots.s3 import open_s3_store
from mosaik.storage.url import StorageURL

ENTRY_POINTS: Final = "mosaik.snapshots"

#: These need no scan of the installed packages, and no package can take over their schemes.
_BUILT_IN: Final[Mapping[str, Callable[..., SnapshotStore]]] = {
    "file": open_file_store,
    "memory": open_memory_store,
    "s3": open_s3_store,
}


def open_snapshot_store(url: str | None, *, data_dir: Path | None) -> SnapshotStore:
    """Return the snapshot store that a URL names, without accessing it.

    A package adds a scheme with an entry point in the group `mosaik.snapshots`. It names a function
    that takes a `StorageURL` and the keyword `data_dir`, and returns a `SnapshotStore`.

    The `s3` store takes its credentials from the first of these sources that is set:

    1. The URL, as in `s3://KEY_ID:SECRET@bucket`. Write each `/` of the secret as `%2F`. Such a key is sent
       without a session token.
    2. `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, with `AWS_SESSION_TOKEN` for a temporary key.
    3. `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`.
    4. A container's role: `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI`, or `AWS_CONTAINER_CREDENTIALS_FULL_URI`
       with `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE`.
    5. The machine's role.

    It ignores `AWS_PROFILE`, the files in `~/.aws`, `AWS_CA_BUNDLE` and `AWS_ALLOW_HTTP`. The other variables
    of obstore's `S3Config` apply, such as `AWS_SERVER_SIDE_ENCRYPTION`, except that mosaik always sends
    SHA-256 checksums and deletes objects one by one. With the option `endpoint`,
    `AWS_VIRTUAL_HOSTED_STYLE_REQUEST` applies only if that host's name starts with the bucket. Other objects
    may share the prefix.

    Args:
        url: `file` or None for `snapshots` in the data directory, `file:///absolute/path`, `memory`,
            `s3://bucket/prefix`, or the URL of an installed store.
        data_dir: The node's data directory.

    Raises:
        StorageError: No store has this scheme.
        ConfigError: The URL is invalid, `file` has no `data_dir`, or two packages register the scheme.
        SnapshotUnavailable: The store's package or driver cannot be imported.
    """
    parsed = StorageURL.parse("file" if url is None else url)
    require_unmasked(parsed)
    factory = _BUILT_IN.get(parsed.scheme) or _load(parsed.scheme)
    return factory(parsed, data_dir=data_dir)


def _load(scheme: str) -> Callable[..., SnapshotStore]:
    registered = entry_points(group=ENTRY_POINTS)
    points = {point.value: point for point in registered if point.name == scheme}
    if not points:
        MetadataPathFinder().invalidate_caches()  # It caches an unreadable directory as empty.
        hint = did_you_mean(scheme, sorted({*_BUILT_IN, *registered.names}))
        raise StorageError(f"no snapshot store has the scheme {scheme!r}; {hint}")
    if len(points) > 1:
        raise ConfigError(
            f"the snapshot scheme {scheme!r} is offered by {' and by '.join(sorted(points))}; "
            "uninstall all but one"
        )
    (point,) = points.values()
    try:
        factory: Callable[..., SnapshotStore] = load_entry_point(point)
    except Exception as error:  # a module may raise anything on import
        raise SnapshotUnavailable(
            f"the snapshot store {scheme!r} cannot be loaded from {point.value}: {error}. "
            "Reinstall its package"
        ) from error
    return factory
