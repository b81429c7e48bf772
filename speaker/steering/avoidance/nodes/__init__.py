"""Decides which nodes to avoid. Start at node_conditions.py."""
