"""The deploy check, which replays new code against the logs of unfinished tasks, and the reader of exported logs."""
