"""The explanation of a Service, and its place on the path of a packet."""
