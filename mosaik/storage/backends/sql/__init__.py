"""The SQL backends: SQLite in a local file, and PostgreSQL and MariaDB on a database server.

All three share the tables in `schema`. The two server backends share one engine, in `server`, and
differ only in their `Dialect`.
"""
