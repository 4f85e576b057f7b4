"""The worker as a program: its command, child processes, signals and shutdown."""
