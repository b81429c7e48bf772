"""Simulates api-ip's election on a LAN."""
