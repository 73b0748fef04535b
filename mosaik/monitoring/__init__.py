"""Monitoring of a running node: its status for other threads, and its Prometheus metrics."""

from mosaik.monitoring.monitor import Monitor, NodeStatus

__all__ = ["Monitor", "NodeStatus"]
