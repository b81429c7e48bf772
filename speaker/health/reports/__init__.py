"""The health reports and messages that speakers exchange through memberlist. Start at report.py."""
