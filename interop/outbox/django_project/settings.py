"""A project whose default database is PostgreSQL if SHOP_DATABASE has a URL, and otherwise SQLite."""

import os
import sys
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

HOME = Path(os.environ["SHOP_HOME"])
SECRET_KEY = "test"
INSTALLED_APPS = ["danube_tasks.django", "shop"]

# A stalled process may hold SQLite's lock for longer than the default timeout.
DATABASES = {
    name: {"ENGINE": "django.db.backends.sqlite3", "NAME": HOME / f"{name}.sqlite3", "OPTIONS": {"timeout": 60}}
    for name in ("default", "other")
}
if url := os.environ.get("SHOP_DATABASE"):
    # Django prefers psycopg 3. Only the environment of Django 5.2 has psycopg2, so each driver gets one run.
    if find_spec("psycopg2"):
        sys.modules["psycopg"] = None
    parts = urlsplit(url)
    DATABASES["default"] = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": parts.hostname,
        "PORT": parts.port,
        "USER": parts.username,
        "NAME": parts.path[1:],
    }

BACKEND = "danube_tasks.django.Backend"
PREFIX = os.environ["SHOP_PREFIX"]
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "idle"], "OPTIONS": {"prefix": PREFIX, "imports": ["shop.extra"]}},
    "other": {
        "BACKEND": BACKEND,
        "OPTIONS": {"prefix": f"{PREFIX}other-", "database": "other", "retries": 2, "backoff": "10ms", "imports": ["deployed"]},
    },
    "limited": {"BACKEND": BACKEND, "OPTIONS": {"prefix": f"{PREFIX}limited-", "timeout": "50ms"}},
}
