"""Database servers that a test can kill and start again, in a container or as a local process."""
