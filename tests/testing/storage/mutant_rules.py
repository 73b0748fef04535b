"""The conformance rules that must catch each mutant backend."""

#: For each mutant, the rule that must fail and a part of its message. Matching the message ensures
#: that the mutant fails for the intended reason.
CAUGHT_BY = {
    "accepts-gaps": ("LOG-11", "a batch with a gap should raise InvalidBatch, but succeeded"),
    "acks-early": (
        "POWER-01",
        "was acknowledged after pwrite64(journal) without a completed sync",
    ),
    "acks-full": (
        "ERR-04",
        "(journal) failed with ENOSPC: expected step 9, observed the state of step 8",
    ),
    "admits-all": ("IDENT-01", "a store that was in use: expected StorageLocked, observed opened"),
    "buffers": ("READ-06", "a log lacks the last vote, truncation or other change"),
    "careless": ("ERR-06", "available: expected a StorageError, observed untyped OSError"),
    "cuts-corruption": ("CORR-05", "after the byte was restored, observed a storage error"),
    "cuts-last": ("LOG-08", "CorruptEntry: entry 1 is corrupt: it is missing"),
    "cuts-suspects": ("CORR-02", "the first open gave the state of step 32 with a suspect tail"),
    "dies-of-corruption": ("CORR-01", "a crash: the worker process died with SIGSEGV"),
    "dies-of-holes": ("POWER-04", "a crash: the worker process died with SIGSEGV"),
    "falls-back": ("CORR-03", "with store/journal deleted: observed the state of step"),
    "forgets-directory": (
        "POWER-02",
        "a parent directory was not synced after its entries changed",
    ),
    "forgets-vote": ("KILL-01", "expected step 2, observed the state of step 1"),
    "half-commits": ("POWER-03", "was acknowledged, but observed a state that matches no step: a:"),
    "holds-back": ("READ-01", "entries acknowledged in batches of 7, a read saw 4"),
    "ignores-short-writes": ("ERR-12", "after a short write: expected step 9, observed"),
    "keeps-no-mark": ("CORR-01", "but observed the state of step 0"),
    "keeps-tails": ("LOG-13", "the log's metadata knows no such term there"),
    "keeps-torn-writes": (
        "ERR-12",
        "StorageFull and an acknowledged retry: expected step 9, observed the state of step 8",
    ),
    "marks-ends": ("CORR-06", "step 33 was acknowledged, but observed the state of step 32"),
    "mixes-groups": ("KILL-01", "expected step 2, observed a state that matches no step: a:"),
    "opens-slowly": ("KILL-02", "killed while opening the store: expected step 24"),
    "rewrites-in-place": ("POWER-03", "the store is empty, but its watermark"),
    "serves-unsynced": (
        "KILL-03",
        (
            "then served the state of step 9; but after a power failure, observed the state "
            "of step 8"
        ),
    ),
    "settles-regardless": (
        "ERR-09",
        (
            "and an open that gave the state of step 9, power lost before the first call "
            "after the open"
        ),
    ),
    "shares-rows": ("KILL-01", "the log's metadata knows no such term there"),
    "splits-batches": ("POWER-03", "was acknowledged, but observed a storage error: CorruptEntry"),
    "swallows-errors": (
        "ERR-01",
        "(journal) failed with EIO: expected StoragePoisoned, observed ack 9",
    ),
    "swallows-writes": (
        "ERR-03",
        "(journal) failed with EIO: expected step 9, observed the state of step 8",
    ),
    "syncs-as-it-lies": (
        "ERR-02",
        "torn: expected step 9, observed the state of step 8",
    ),
    "takes-second-votes": (
        "HARD-03",
        "a batch with a second vote should raise InvalidBatch, but succeeded",
    ),
    "tidies-quietly": (
        "ERR-10",
        "failed with EIO: expected StoragePoisoned, observed ack 9",
    ),
    "tidies-up": (
        "FORK-01",
        "after a forked child exited and its parent was killed: expected step 24",
    ),
    "tries-again": (
        "ERR-01",
        "(journal) failed with EIO: expected StoragePoisoned, observed ack 9",
    ),
    "truncates-lazily": (
        "POWER-01",
        "was acknowledged after pwrite64(journal) without a completed sync",
    ),
    "unchecked": (
        "CORR-01",
        "but observed a state that matches no step: a: 0..",
    ),
    "unpaged": ("LOG-04", "with limit=0 a page of"),
}

#: The rule that kills the server.
KILLED_SERVER = "KILL-04"

#: Further rules that must also catch a mutant.
ALSO_CAUGHT_BY = (
    ("half-commits", "BATCH-05", "1 with one log and 2 with two logs"),
    ("half-commits", "KILL-01", "observed a state that matches no step: a:"),
    ("cuts-last", "MODEL-01", "it is missing"),
    ("cuts-last", "LOG-07", "it is missing"),
    ("shares-rows", "MODEL-02", "is corrupt: it is missing"),
    ("forgets-vote", "MODEL-02", "observed the state of step"),
    ("mixes-groups", "GROUP-04", "it is not the entry that was acknowledged"),
    ("swallows-writes", "ERR-05", "at the file size limit, after ack"),
    ("careless", "ERR-07", "untyped PermissionError"),
)
