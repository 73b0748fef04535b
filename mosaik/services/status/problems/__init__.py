"""The problems that the status reports: what is wrong, in a sentence, and what the operator should do.

Each feature has one file with its texts and its checks. The problems of the backup are in
`mosaik.services.backup.problems`. `catalog` lists them all, and `diagnosis` runs the checks. It also has
those that hide others or need several features, such as that of the quorum. `background` lists those that
are no reason to put off a restart.

`make docs` writes the texts into docs/reference/metrics.md. If a problem has a threshold that its message
does not state, put that into the file's ``MEANINGS``.

No message quotes an error, because its text may contain application data.
"""
