"""The groups whose benchmark is a script beside the code that it measures. Each script's header describes its method."""

import os
import subprocess
import sys
from pathlib import Path

from settings import Settings

ROOT = Path(__file__).resolve().parent.parent


def run_python(script: str, arguments: str, *more: str) -> None:
    subprocess.run([sys.executable, ROOT / script, *arguments.split(), *more], check=True)


def python(settings: Settings) -> None:
    sizes = settings.size("--seconds 1.5", "--seconds 0.2 --batch 16 --samples 10")
    common = f"--rounds {settings.rounds} {sizes}"
    run_python("python/bench/compare.py", f"{common} --processes 2 --queues 1 {settings.many_queues}")
    run_python("python/bench/compare.py", f"{common} --concurrency 16 --queues 1")


def typescript(settings: Settings) -> None:
    script = Path(os.environ["COMPARE_NODE_DIR"], "compare.js")
    arguments = f"--rounds {settings.rounds} --queues {settings.many_queues} --tasks {settings.size(10_000, 100)}"
    subprocess.run(["node", script, *arguments.split()], check=True)


def events(settings: Settings) -> None:
    arguments = f"--rounds {settings.rounds} --events {settings.size(20_000, 200)}"
    run_python("python/bench/compare_events.py", arguments)
    subprocess.run(["node", Path(os.environ["COMPARE_NODE_DIR"], "compare_events.js"), *arguments.split()], check=True)


def steps(settings: Settings) -> None:
    quick = "--seconds 0.2 --steps 3 --tasks 2 --queues 3 --children 3 --replayed 3 --streams 2 --most-streams 5 --records 5"
    arguments = f"--rounds {settings.rounds} {settings.size('', quick)}"
    run_python("python/bench/compare_steps.py", arguments, f"--node-modules={os.environ['COMPARE_NODE_DIR']}/node_modules")


def outbox(settings: Settings) -> None:
    sizes = settings.size("", "--transactions 5 --backlog 20 --live 20 --samples 3 --rows 50")
    run_python("python/bench/compare_outbox.py", f"--rounds {settings.rounds} --queues 1 {settings.many_queues} {sizes}")


def http(settings: Settings) -> None:
    arguments = f"--rounds {settings.rounds} --queues {settings.many_queues} {settings.size('', '--seconds 1 --connections 2')}"
    run_python("interop/http/bench.py", arguments)
    run_python("interop/sqs/benchmark.py", arguments)


def edge(settings: Settings) -> None:
    run_python("interop/edge/benchmark.py", f"--rounds {settings.rounds} --percent {settings.size(100, 1)}")


def lakehouse(settings: Settings) -> None:
    run_python("interop/lakehouse/benchmark.py", f"--turns {settings.rounds} --rows {settings.size(200_000, 500)}")
