"""Upgrades of Python under a group, with the types that its versions treat differently."""
