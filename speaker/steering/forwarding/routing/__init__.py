"""Turns the rings into next hops on each link. Start at policies.py."""
