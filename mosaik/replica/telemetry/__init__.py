"""What a replica records about itself, from which `mosaik.services.status` builds its reports.

`activity` has counters, latencies and recent events, and `expiries` the end dates of tickets and
credentials, which `expiry_reports` describes. `limits` and `resource_reports` say how much of a limit, of
memory or of a disk is used.
"""
