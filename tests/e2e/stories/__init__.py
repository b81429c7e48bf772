"""Plays the stories of tests/simulation/cluster/ in the lab, and compares what the clients of lab and model lose."""
