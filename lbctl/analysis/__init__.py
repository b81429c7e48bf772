"""Pure functions of the facts about a cluster: what is wrong, why, and what a change would do.

Each folder has one subject. doctor/ and explain/ combine the findings of the others, and overview.py summarizes both.
"""
