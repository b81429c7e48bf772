"""BGP: the sessions, and why a peer does not get a route."""
