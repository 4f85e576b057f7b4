"""Schedules deliveries, runs their handlers and settles the outcomes."""
