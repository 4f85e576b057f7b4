"""Opens the relay's connections from a URL. No error repeats the URL, which may hold a password."""

import os
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from .._errors import DanubeError
from ._postgres import PostgresStore

_DEFAULTS = {"fallback_application_name": "danube-outbox", "connect_timeout": "10"}
_MALFORMED = "the database URL is malformed; write postgresql://USER:PASSWORD@HOST:PORT/NAME, and percent-encode the password"
_OTHER_DATABASE = "the outbox needs PostgreSQL, whose URL starts with postgresql://"
_PARAMETER = (
    "the database URL has a parameter that libpq does not accept; "
    "write sslmode=require for asyncpg's ssl=require, and options=-csearch_path%3DNAME for Prisma's schema=NAME"
)
_SEPARATOR = "the connection string is malformed; separate its settings with spaces, as in `host=HOST dbname=NAME`"
# A password, or a URL with one, within the value of another setting.
_STRAY_SECRET = re.compile(r"(?<![\w.])(\w*password|passwd|pass|pwd|\w*secret)\s*=|://.*@", re.IGNORECASE)
_SECRET_SETTINGS = {"password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key"}


def _has_run_together(settings: Mapping[str, object]) -> bool:
    """Returns whether a setting that error messages quote contains other settings, as in `host=db;password=secret`."""
    hosts = f"{settings.get('host', '')},{settings.get('hostaddr', '')}".split(",")
    # The path of a socket may have any character.
    if any(re.search("[;=@]", host) for host in hosts if not host.startswith(("/", "@"))):
        return True
    return any(_STRAY_SECRET.search(str(value)) for name, value in settings.items() if name not in _SECRET_SETTINGS)


def store_at(url: str) -> PostgresStore:
    """Checks a URL or a libpq connection string, and does not connect yet. Raises `ValueError`."""
    try:
        import psycopg
    except ImportError as error:
        raise DanubeError(f"the outbox relay needs psycopg 3; install `danube-tasks[postgres]` ({error})") from None
    # SQLAlchemy's URLs name a driver, as in `postgresql+psycopg://`, which libpq does not accept.
    url = re.sub(r"^(postgres(?:ql)?)\+\w+://", r"\1://", url.strip())
    if re.match(r"(?!postgres(ql)?://)[\w+:]+://", url):
        raise ValueError(_OTHER_DATABASE)
    try:
        given = psycopg.conninfo.conninfo_to_dict(url)
    except (psycopg.Error, UnicodeError) as error:
        # The error does not name the URL parameter that libpq has refused, because even that name may be a part of the password.
        is_parameter = "URI query parameter" in str(error) and "@" not in url.partition("?")[2]
        raise ValueError(_PARAMETER if is_parameter else _MALFORMED) from None
    if _has_run_together(given):
        raise ValueError(_MALFORMED if "://" in url else _SEPARATOR)
    # An unescaped `@` or `/` moves a part of the password into the host, the port or the database name, which error messages
    # quote.
    is_misread = re.match(r"\w+://[^/@]*[/@][^?]*@", url) or not re.fullmatch(r"[0-9,]*", str(given.get("port", "")))
    if not url or is_misread:
        raise ValueError(_MALFORMED)
    settings: dict[str, Any] = dict(_DEFAULTS)
    if "PGCONNECT_TIMEOUT" in os.environ:
        del settings["connect_timeout"]
    return PostgresStore(partial(_Connection, {**settings, **given, "client_encoding": "UTF8"}))


class _Connection:
    def __init__(self, settings: dict[str, Any]) -> None:
        import psycopg

        self._connection = psycopg.connect(autocommit=True, prepare_threshold=None, **settings)
        self._descriptor = self._connection.fileno()

    def execute(self, sql: str, parameters: Sequence[object] | None = None) -> list[tuple[object, ...]]:
        with self._connection.execute(sql, parameters) as cursor:
            while cursor.nextset():
                pass
            return [] if cursor.rownumber is None else cursor.fetchall()

    def fileno(self) -> int:
        return self._descriptor

    def close(self) -> None:
        self._connection.close()
