"""What the speaker reads from the API server, and the snapshot that it makes of it."""
