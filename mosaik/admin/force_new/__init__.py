"""Force a new cluster after a permanent quorum loss.

`survey` reads the surviving stores, `plan` chooses the log that continues, and `apply` changes the
stores.
"""
