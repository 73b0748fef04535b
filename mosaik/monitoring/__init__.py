"""Monitoring of a running node: its status, its Prometheus metrics and its HTTP endpoint."""

from mosaik.monitoring.monitor import Monitor, NodeStatus

__all__ = ["Monitor", "NodeStatus"]
