"""Follows a request through an Ingress or a Gateway to its backends. Only read.py and survey.py do I/O."""
