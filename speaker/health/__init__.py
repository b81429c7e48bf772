"""Node health: local checks, data path probes, and the reports that speakers exchange. Start at monitor.py."""
