"""Reads a table with three independent engines."""

import functools
import importlib.resources
from typing import Any

import duckdb
import polars
import pyarrow
from pyiceberg.table import Table
from servers import KEY, SECRET, Warehouse


def rows_of(table: pyarrow.Table) -> list[dict[str, Any]]:
    return sorted(table.to_pylist(maps_as_pydicts="strict"), key=lambda row: (row["topic"], row["offset"]))


def with_pyiceberg(table: Table, where: str = "true") -> list[dict[str, Any]]:
    return rows_of(table.scan(where).to_arrow())


def with_polars(table: Table, warehouse: Warehouse) -> list[dict[str, Any]]:
    options = {key: value for key, value in warehouse.properties().items() if key.startswith("s3.")}
    return rows_of(polars.scan_iceberg(table, storage_options=options, reader_override="native").collect().to_arrow())


def with_duckdb(table: Table, warehouse: Warehouse, where: str = "true") -> list[dict[str, Any]]:
    query = f"FROM iceberg_scan('{table.metadata_location}') WHERE {where}"
    return rows_of(connect_duckdb(warehouse.s3).sql(query).to_arrow_table())


@functools.cache
def connect_duckdb(endpoint: str) -> duckdb.DuckDBPyConnection:
    """DuckDB downloads nothing, and checks its makers' signature on each extension."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "autoload_known_extensions": False})
    for name in ("httpfs", "avro", "iceberg"):
        package = importlib.resources.files(f"duckdb_extension_{name}")
        connection.load_extension(f"{package}/extensions/v{duckdb.__version__}/{name}.duckdb_extension")
    connection.sql(
        f"CREATE SECRET (TYPE s3, KEY_ID '{KEY}', SECRET '{SECRET}', ENDPOINT '{endpoint}', "
        "REGION 'us-east-1', URL_STYLE 'path', USE_SSL false); SET TimeZone = 'UTC'"
    )
    return connection
