"""Checks that the repository's parts agree: manifests, RBAC, alerts, generated files, the manual and the Makefile."""
