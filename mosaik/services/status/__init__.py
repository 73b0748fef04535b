"""The status of a group, as `Group.inspect`, the command line, the dashboard and the metrics show it.

A report is built from memory, so it is available while the store is closed or hung. It contains no
key, ticket or application data. For that reason it names the class of an error and never its text.

* `build` fills in the reports, which `mosaik.protocol.reports` defines.
* `problems/` says what is wrong and what to do, with one file for each feature.
* `limits` describes the limits that fill up over time.
* `roster` lists the groups of a node and sums their counters.
"""
