"""Runs the same stories on a standalone broker and on a disturbed cluster, and compares them. See README.md."""

from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
