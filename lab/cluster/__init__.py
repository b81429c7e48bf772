"""Real Kubernetes in the lab's network namespaces.

supervisor.py runs in the background and boots one host (host.py, init.sh) per node, and one for the control plane unless the
nodes run it. components.py configures the programs that binaries.py downloads. Pods run in one of two ways:

* as plain processes (process_nodes.py), for `python -m lab up`, which calls launch.py;
* in containerd under a real kubelet, for `make cluster`, whose __main__.py calls with_containers.py. That needs a checkout,
  from which images.py builds the image.
"""
