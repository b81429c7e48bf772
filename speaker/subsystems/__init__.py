"""One module per subsystem of the speaker.

Each builds its components and lists its tasks. speaker/run.py connects them.
"""
