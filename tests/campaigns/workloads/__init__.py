"""The workloads. Each has its load, its checks and its special faults."""
