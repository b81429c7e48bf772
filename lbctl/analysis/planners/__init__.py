"""Predictions, made by running the daemons' own planners on the facts."""
