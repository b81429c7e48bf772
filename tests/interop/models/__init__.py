"""Compares the models of the simulated cluster with the real programs. Each test takes the same steps with both."""
