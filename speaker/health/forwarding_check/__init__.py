"""Data path probes: finds out whether another node forwards Service traffic. Start at prober.py."""
