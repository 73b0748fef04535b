"""Consensus settings under which node processes elect a leader quickly."""

FAST = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
}
