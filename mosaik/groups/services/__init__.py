"""What a member does for its state machine besides applying commands: watches and timers."""

__all__: list[str] = []
