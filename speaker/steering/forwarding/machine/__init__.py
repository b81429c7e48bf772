"""The state machine of connection forwarding. Start at forwarder.py."""
