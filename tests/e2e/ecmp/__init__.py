"""Open connections with ECMP: Services with and without direct server return go through the same events in one lab."""
