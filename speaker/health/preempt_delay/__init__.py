"""The wait before a node that has booted, or dropped out, takes IPs back. Start at preempt.py."""
