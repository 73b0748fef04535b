"""Tests of the snapshot archive and the snapshot stores."""
