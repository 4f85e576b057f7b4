"""The seeded test of schema changes. See README.md."""
