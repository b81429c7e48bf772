"""Sends replies out of the interface on which their connection came in, for L2Advertisements that name a gateway."""
