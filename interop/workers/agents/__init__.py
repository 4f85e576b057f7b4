"""The soak for steps: agents on a replicated cluster whose workers and brokers are killed. See README.md."""
