"""The commands for a running cluster. They connect over the network, with the options of `connection`."""
