"""Finds out which Pods another may replace. Start at failover_coverage.py."""
