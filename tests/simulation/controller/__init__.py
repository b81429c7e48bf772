"""Simulates the real controller under crashes and a failing API server. Start with addresses.py."""
