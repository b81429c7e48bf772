"""Gathers the facts that decide whether this node answers for an IP that it has won."""
