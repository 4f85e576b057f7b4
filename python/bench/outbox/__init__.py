"""The parts of `compare_outbox.py`."""
