"""Chooses and deletes the conntrack entries that lead to the wrong Pod. Start at deletion_schedule.py."""
