"""What patches.py looks for."""

from types import SimpleNamespace

delay = SimpleNamespace()
loop = SimpleNamespace(Reactor=SimpleNamespace(_wait_for_io=None))
