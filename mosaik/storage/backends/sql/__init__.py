"""The backends on an SQL server: PostgreSQL, and MariaDB or MySQL.

They share one engine, in `server`, and differ only in their `Dialect`. Their tables are those of
SQLite, in `mosaik.storage.backends.sql_tables`.
"""
