"""The upgrade from 0.9.0, on data that it wrote and on its running nodes."""
