"""The parts of `subscribe`, and the options and message fields that it shares with workers."""
