"""The kubelet stand-in: runs Pods as local processes and reports Pod and Node status."""
