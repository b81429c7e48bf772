"""The controller and the speakers: their Pods, membership, writes and optional parts."""
