"""Raft as described in Ongaro's thesis, "Consensus: Bridging Theory and Practice" (2014).

* `election`: RequestVote, pre-vote and ignoring candidates while the leader is alive (§3.4, §4.2.3, §9.6).
* `leader` and `follower`: client commands, the two sides of AppendEntries, and the commit rule (§3.5, §3.6).
* `snapshot`: log compaction and the installation of snapshots (§5.1).
* `read_index`: linearizable reads (§6.4).
* `lease`: linearizable reads without a message, which depend on clocks.
* `transfer`: leadership transfer (§3.10).
* `readiness`: when a replica has caught up.

These modules never call `membership` or `faults`. They return what happened, and `step` passes it on.
"""
