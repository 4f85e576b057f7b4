"""The workloads and systems of `compare_steps.py`. Each `with_*` module is a system's driver and also its worker."""
