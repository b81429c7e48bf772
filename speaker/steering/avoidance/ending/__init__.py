"""Decides when a redirect ends. Start at redirect_expiry.py."""
