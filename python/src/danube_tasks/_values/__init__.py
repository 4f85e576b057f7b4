"""Converts application values to payloads and attributes, and back."""
