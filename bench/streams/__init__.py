"""Streams against NATS and ZeroMQ, with the producer and each consumer in a process of its own."""
