"""The soak of the outbox: applications, relays and brokers are killed, and each committed row must be stored once."""
