"""Failed commands: an exception in ``apply`` fails its command, and the group continues.

Theory of operation
-------------------
A replica whose machine raises at index ``i`` stops applying, but keeps voting and replicating. It
rebuilds the state before ``i`` from its snapshot and the log (`rebuild`), because the command may have
changed a part of it. The leader appends a ``VOID`` entry for ``i``. Once that is committed, every
replica skips the command and reports `CommandFailed`. The verdict is in the log, so a replay, a new
member and corrected code all reach the same state.

That is safe only if **no replica ever exposes the success of a voided command**, neither before the
verdict nor after it. A replica may crash, be cut off, or return with code that does not raise. So it
applies entries only under a *clearance*, which the leader grants for one term and one bond:

* A clearance names a *horizon*, the end of the leader's log. The replica first searches the committed
  log up to there for ``VOID`` entries (`lookahead`). The leader has committed an entry of its own term,
  so no verdict of an earlier term can appear later.
* From then on, the leader voids nothing without that replica's consent. The replica consents by
  reporting that it raised at its first attempt ever, after which it never applies the entry.
* A clearance ends with its bond. The replica has then applied at most the leader's commit index, its
  *ceiling*, and needs a new clearance to go further. A replica that closes, or is too slow to try the
  command, *releases* its clearance and states a lower ceiling.
* A clearance also ends with the membership, because the commands after a removal are voided without
  that replica's consent. The removal precedes them in its log, so it releases before it applies one.
* A member that was never cleared in a term has applied only entries of earlier terms.

`rule` decides from these facts, which the leader's `judge` collects. They are valid for one term. A
replica asks for a clearance only when an entry of the term is durable in its log, so that it can never
follow an older leader afterwards. `replica` is the other side of the protocol.

Nothing extra is written to know that an attempt is the first. A replica applies only entries that are
durable in its log, so an earlier process cannot have applied one beyond the log that this process
found, nor one beyond the ceiling in a clearance. An exception in any other entry ends the group on this
node with `ApplyError`. So does an exception in an entry that a peer has applied.

A member that may have applied the command and is silent blocks the verdict, even after its removal.
The replicas then serve weak queries from the state before the command, and the leader names the member.
"""
