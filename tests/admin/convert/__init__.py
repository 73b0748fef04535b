"""The conversion of backups that mosaik 0.12.0 has made. `record.py` says how they were recorded."""
