"""Compares a plain `StateMachine` on three processes with the same program on hashicorp/raft."""
