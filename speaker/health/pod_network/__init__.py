"""Finds out whether this node is cut off from the Pod network. The result is only reported."""
