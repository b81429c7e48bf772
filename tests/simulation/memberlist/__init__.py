"""Simulates rings of real memberlist cores on a virtual network. Start with ring.py."""
