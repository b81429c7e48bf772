"""Tracks which nodes may have connections to each IP. Start at placement.py."""
