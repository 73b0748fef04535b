"""What a member does for its state machine besides applying commands: watches, timers, migrations.

`activity` records what the group does, for its status. `turns` schedules the driver, and `campaigns`
its elections.
"""
