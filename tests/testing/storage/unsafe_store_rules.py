"""The conformance rule that must catch each unsafe store."""

from typing import Any, Final

from tests.testing.storage import unsafe_stores as stores

#: For each store, the rule that must fail and a pattern for its message.
CAUGHT_BY: Final[dict[type[Any], tuple[str, str]]] = {
    stores.SpillsToFiles: ("POWER-05", r"Missing: fsync of the file {dir}/store/\w+\.val"),
    stores.HasValueLog: ("POWER-05", r"Missing: fsync of the file {dir}/store/values$"),
    stores.SpillsToNewDirectory: (
        "POWER-05",
        r"mkdir\(blobs\).*\n(  at .*\n)+.* directory {dir}/store$",
    ),
    stores.SplitsLongBatches: (
        "POWER-05",
        r"step 2 was acknowledged, but .*\n.* file {dir}/store/log$",
    ),
    stores.DeletesManyRowsFirst: ("KILL-06", r"during a commit that deletes and writes 26,000"),
    stores.SplitsLargeDeletes: ("POWER-05", r"step 8 was acknowledged, but observed"),
    stores.TrustsBothEnds: ("POWER-04", r"with write\(log\) torn: .* died with SIGABRT"),
    stores.RotatesByRename: ("POWER-05", r"rename\(next, log\+\).*\n.* directory {dir}/store$"),
    stores.CheckpointsWithoutSync: ("POWER-05", r"Missing: fsync of the file {dir}/store/base$"),
    stores.CompactsBeforeSync: ("POWER-05", r"without write\(merged\).*\n.* file {dir}/store/log$"),
    stores.LeavesTornRecord: ("POWER-03", r"torn: the store opened with .* a kill"),
    stores.RepairsInPlace: ("POWER-06", r"torn; then, during the recovery: power lost"),
    stores.RewritesWithoutDirectorySync: ("POWER-07", r"without rename\(merged, log\): step 14"),
    stores.MovesOldFileAway: ("KILL-05", r"killed at rename\w*\(\) during the commit that gives"),
    stores.TripsOverItsDraft: (
        "ERR-13",
        r"write\(merged\) failed .* gives space back: the store opened",
    ),
    stores.InstallsPartialCopy: ("ERR-13", r"write\(merged\) failed .* gives space back: expected"),
    stores.KeepsItsCache: (
        "ERR-13",
        r"write\(log\) failed .* but after further commits and a kill",
    ),
    stores.StartsAfreshIfUnreadable: ("ERR-14", r"read\(log\) failed with EIO .* expected step 13"),
    stores.IgnoresBackgroundFailure: ("ERR-10", r"fsync\(table\) failed .* observed ack 9"),
    stores.SyncsOnlyWhenNew: ("POWER-01", r"step 9 was acknowledged after write\(log\) without"),
    stores.DeletesWithoutSync: ("POWER-01", r"step 10 was acknowledged after write\(log\) without"),
    stores.RetriesSync: ("ERR-01", r"expected StoragePoisoned, observed ack 9"),
    stores.IgnoresSyncOnSecondThread: ("ERR-01", r"expected StoragePoisoned, observed ack 9"),
    stores.HidesTheCause: ("ERR-01", r"fsync\(log\) failed with EIO: .* still trusts"),
    stores.TakesFailedSyncForFullDisk: ("ERR-11", r"fsync\(log\) failed with ENOSPC.*power lost"),
    stores.CompressesAndNeverFrees: ("SPACE-01", r"were pruned, the files take \d+ MiB"),
    stores.FollowsWorkingDirectory: ("NODE-01", r"wrote store into the directory to which"),
    stores.NamesStateByHash: ("NODE-01", r"after a kill and a restart, .* starts"),
    stores.LeaksDescriptors: ("NODE-01", r"than it may open files.\n.*Too many open files"),
    stores.CutsLongState: ("NODE-01", r"after a kill and a restart, .*\n.*corrupt"),
    stores.LimitsTransactions: ("NODE-01", r"prunes most of its logs.\n.*too many mutations"),
    stores.LimitsExpansion: ("NODE-01", r"corrupt"),
    stores.MeasuresByTruncating: ("NODE-01", r"after a kill and a restart, .* starts"),
    stores.IndexesCommandsOnce: ("NODE-01", r"leaders replace commands.*\n.*duplicate command"),
    stores.CreatesInPlace: ("CREATE-01", r"the store was new, but .*unknown format"),
    stores.SqliteOff: ("POWER-01", r"step 1 was acknowledged after .*store-wal.* without"),
    stores.SqliteWal: ("ERR-02", r"power lost before"),
}
