"""A seeded test of the guarantees of event topics, on the real libraries. See README.md."""
