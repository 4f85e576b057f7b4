"""Records and replays the durable calls of a handler."""
