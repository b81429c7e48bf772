"""Direct server return with BGP, on against off: annotated and plain Services go through the same events in one lab."""
