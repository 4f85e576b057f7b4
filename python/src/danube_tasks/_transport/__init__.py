"""Connections to brokers, and the I/O thread that owns them."""
