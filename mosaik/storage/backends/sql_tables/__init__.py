"""What SQLite shares with the SQL servers: the tables, and the rows that a usual commit appends."""
