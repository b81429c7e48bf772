"""Starts and supervises the speaker's two unprivileged child processes: ExaBGP and BFD."""
