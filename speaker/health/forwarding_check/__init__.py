"""Forwarding checks: find out whether another node forwards Service traffic. Start at prober.py."""
