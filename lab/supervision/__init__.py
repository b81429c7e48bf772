"""Starts, controls and stops the background supervisor that owns a lab."""
