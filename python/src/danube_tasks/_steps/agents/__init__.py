"""The parts of the Pydantic AI adapter. Only `danube_tasks.pydantic_ai` imports them, since they need that library."""
