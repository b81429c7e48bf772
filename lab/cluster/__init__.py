"""Real Kubernetes in the lab's network namespaces. This package only starts other people's programs.

`make cluster` runs __main__.py; tests and benchmarks use handle.py. Both start supervisor.py in the background, which boots one
host (host.py, init.sh) per node, and one for the control plane unless the nodes run it. components.py configures them, and
binaries.py and images.py provide what they run. Only images.py needs a checkout, from which it builds the image.
"""
