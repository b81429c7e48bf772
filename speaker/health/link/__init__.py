"""Judges this node's own link: whether it flaps or loses packets. Start at reliability.py."""
