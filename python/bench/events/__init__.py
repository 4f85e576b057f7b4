"""The systems and the workloads of `compare_events.py`."""
