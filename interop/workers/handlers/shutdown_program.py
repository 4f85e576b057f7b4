from danube_tasks import run
from shutdown import stubborn

run(stubborn, grace="100ms")
