"""Finds and protects the search indexes and rowids in a file of SQLite."""

import re
import sqlite3

SELECT_SCHEMA = """
SELECT type, name, sql FROM sqlite_schema WHERE type != 'table' OR name NOT GLOB 'sqlite_*' ORDER BY name
"""
SELECT_TABLES_WITHOUT_KEY = """
SELECT name FROM pragma_table_list AS listed
WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*' AND name != 'leat_view'
    AND NOT EXISTS (SELECT 1 FROM pragma_index_list(listed.name))
    AND NOT EXISTS (SELECT 1 FROM pragma_table_info(listed.name) WHERE pk > 0)
"""
SEARCH_INDEX = re.compile(r"CREATE VIRTUAL TABLE\s.*?\bUSING\s*\W?fts([345])\b", re.IGNORECASE | re.DOTALL)


def keep_rowids(db: sqlite3.Connection) -> None:
    """`VACUUM` renumbers a table without key and index, so a search index would lead to other rows.

    Any index prevents that, and this one stays empty.
    """
    for (name,) in db.execute(SELECT_TABLES_WITHOUT_KEY).fetchall():
        db.execute(f"CREATE INDEX IF NOT EXISTS {quoted(f'leat_rowids_{name}')} ON {quoted(name)} (0) WHERE 0")


def search_indexes(db: sqlite3.Connection) -> dict[str, int]:
    """The tables for full text, each with the version of its module."""
    found = {name: SEARCH_INDEX.match(sql or "") for _, name, sql in db.execute(SELECT_SCHEMA).fetchall()}
    return {name: int(match[1]) for name, match in found.items() if match}


def words_in(db: sqlite3.Connection, name: str, version: int) -> list[str]:
    """Each word with its numbers of rows and occurrences. A `SELECT` from the index would show another table's rows."""
    module = f"fts5vocab(main, {quoted(name)}, row)" if version == 5 else f"fts4aux(main, {quoted(name)})"
    words = quoted(f"leat_words_{name}")
    db.execute("PRAGMA query_only = OFF")
    db.execute(f"CREATE VIRTUAL TABLE temp.{words} USING {module}")
    return list(map(repr, db.execute(f"SELECT * FROM temp.{words}")))


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
