"""A lab without kubelets for `metallb-py api-ip`, for its tests and its benchmark."""
