"""Judges each hop of a request behind the external IP. path.py puts them in order. Pure."""
