"""What a member does for its state machine besides applying commands: watches, timers, migrations."""

__all__: list[str] = []
