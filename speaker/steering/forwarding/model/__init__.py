"""What forwarding passes around: rings, next hops, and requests to the loader. It imports no other folder here."""
