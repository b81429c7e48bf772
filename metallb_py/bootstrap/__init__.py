"""What every program needs to start: its version, its flags, and lazy imports. Imports nothing of ours."""
