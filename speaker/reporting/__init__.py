"""What the speaker tells operators: status objects, Events, metrics, /status and /ask."""
