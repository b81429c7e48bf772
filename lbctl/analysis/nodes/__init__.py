"""The nodes: their addresses, interfaces, routes and health."""
