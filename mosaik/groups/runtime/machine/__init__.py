"""The hosted state machine: applying, sessions, versions, watches and timers. `host` owns them."""
