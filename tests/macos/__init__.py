"""An imitation of macOS on Linux. It hides what macOS lacks, and says nothing about its kernel."""
