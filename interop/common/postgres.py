"""Runs PostgreSQL from the directory POSTGRES_BIN, and the PgBouncer in PGBOUNCER, on free loopback ports.

The superuser `postgres` needs no password, and every other role needs one. Run as a program, it prints the URL, host, port,
user and name of an empty database, which lasts until the standard input ends.
"""

import itertools
import os
import pwd
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import psycopg
from brokers import TIMEOUT_S, Process, free_address, host_port

#: Both servers refuse to run as root.
ACCOUNT = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
ACCESS = "host all postgres 127.0.0.0/8 trust\nhost all all 127.0.0.0/8 scram-sha-256\n"


class Server(Process):
    """A server that keeps its address across restarts. `with` starts it."""

    def __init__(self) -> None:
        super().__init__()
        self.address = free_address()
        self.host, self.port = host_port(self.address)
        if ACCOUNT:
            os.chown(self.home, ACCOUNT.pw_uid, ACCOUNT.pw_gid)

    def url(self, database: str = "postgres") -> str:
        return f"postgresql://postgres@{self.address}/{database}"

    def is_ready(self) -> bool:
        try:
            psycopg.connect(self.url(), connect_timeout=TIMEOUT_S).close()
        except psycopg.OperationalError:
            return False
        return True

    def launch(self) -> None:
        raise NotImplementedError

    def start(self) -> Self:
        self.launch()
        self.wait_until(self.is_ready)
        return self

    def restart(self) -> None:
        self.kill()
        self.start()

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise


class Postgres(Server):
    """A PostgreSQL server with these `settings`. By default it never syncs, which only a power cut would show."""

    def __init__(self, **settings: str) -> None:
        super().__init__()
        self.programs = Path(os.environ["POSTGRES_BIN"]).resolve()
        self.data = self.home / "data"
        self.settings = {"fsync": "off", "max_connections": "200", **settings}
        self.numbers = itertools.count()

    def run_program(self, name: str, *arguments: object) -> subprocess.Popen[bytes]:
        account: dict[str, Any] = {"user": ACCOUNT.pw_uid, "group": ACCOUNT.pw_gid, "extra_groups": []} if ACCOUNT else {}
        command = [self.programs / name, "-D", self.data, *map(str, arguments)]
        self.output_start = self.log.stat().st_size
        with self.log.open("ab") as log:
            return subprocess.Popen(command, cwd=self.home, env={"LC_ALL": "C"}, stdout=log, stderr=log, **account)

    def launch(self) -> None:
        if not self.data.exists():
            if ACCOUNT and not all(folder.stat().st_mode & stat.S_IXOTH for folder in self.programs.parents):
                # The account cannot reach an installation in root's home directory.
                copy = shutil.copytree(self.programs.parent, self.home / "installation", symlinks=True)
                self.programs = copy / self.programs.name
            self.process = self.run_program("initdb", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
            self.finish()
            (self.data / "pg_hba.conf").write_text(ACCESS)
        settings = [f"--{name}={value}" for name, value in self.settings.items()]
        self.process = self.run_program("postgres", "-h", self.host, "-p", self.port, "-k", "", *settings)

    def kill(self) -> None:
        """Ends the server as a crash does. SIGKILL would leave its children and its shared memory behind."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait(TIMEOUT_S)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Makes the server hang: its connections stay open, and get no answer."""
        pids = [self.process.pid]
        try:
            self.process.send_signal(signal.SIGSTOP)
            children = subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, check=True)
            pids += map(int, children.stdout.split())
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in reversed(pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    def create_database(self) -> str:
        """Returns the name of a new, empty database."""
        name = f"test_{next(self.numbers)}"
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return name

    def drop_database(self, name: str) -> None:
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


class PgBouncer(Server):
    """Transaction pooling for every database of `postgres`. Successive transactions get different server connections."""

    def __init__(self, postgres: Postgres, **settings: str) -> None:
        super().__init__()
        settings = {
            "listen_addr": self.host,
            "listen_port": str(self.port),
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": "transaction",
            "server_round_robin": "1",
            "server_login_retry": "1",
            **({"user": ACCOUNT.pw_name} if ACCOUNT else {}),
            **settings,
        }
        lines = ["[databases]", f"* = host={postgres.host} port={postgres.port} user=postgres", "[pgbouncer]"]
        lines += [f"{name} = {value}" for name, value in settings.items()]
        (self.home / "pgbouncer.ini").write_text("\n".join(lines) + "\n")

    def launch(self) -> None:
        self.spawn([os.environ["PGBOUNCER"], "pgbouncer.ini"], {})


if __name__ == "__main__":
    with Postgres() as server:
        name = server.create_database()
        print(server.url(name), server.host, server.port, "postgres", name, sep="\n", flush=True)
        sys.stdin.read()
