"""Writes tables with real programs, which keep their default options. Each program runs once for all its files."""

import csv
import json
import os
import subprocess
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

# Debian installs pandas only for its own Python.
SYSTEM_PYTHON = "/usr/bin/python3"
PANDAS = """
import json, sys, pandas
for path, separator, names, rows in json.load(sys.stdin):
    pandas.DataFrame(rows, columns=names).to_csv(path, sep=separator)
"""


@dataclass(frozen=True)
class Form:
    program: str
    separator: str
    # The commands that select the format.
    mode: str = ""
    # The value of --quotes that an error names for this format.
    quotes: str = "postgres"
    keeps_empty_strings: bool = False


FORMS = [
    *[Form("csv", separator) for separator in ",;\t|"],
    *[Form("pandas", separator) for separator in ",;\t|"],
    *[Form("sqlite3", separator, "csv", keeps_empty_strings=True) for separator in ",;\t|"],
    *[Form("psql", separator, "csv") for separator in ",;\t|"],
    *[Form("copy", separator, "csv", keeps_empty_strings=True) for separator in ",;\t|"],
    Form("sqlite3", "|", "list", quotes="none"),
    Form("sqlite3", "\t", "tabs", quotes="none"),
    Form("psql", "|", "unaligned", quotes="none"),
    Form("copy", "\t", "text", quotes="text", keeps_empty_strings=True),
]


def write(files, psql):
    """Takes a path, a form and a table for each file."""
    frames, sqlite, postgres = [], [".headers on"], []
    for path, form, table in files:
        if form.program == "csv":
            with path.open("w", newline="", encoding="utf-8") as file:
                csv.writer(file, delimiter=form.separator).writerows([table.names, *table.rows])
        elif form.program == "pandas":
            frames.append([str(path), form.separator, table.names, table.rows])
        elif form.program == "sqlite3":
            sqlite += [f".mode {form.mode}", f'.separator "{form.separator}"', f".once {path}"]
            sqlite.append(select(table, "CAST(x'{}' AS text)") + ";")
        else:
            query = select(table, "convert_from('\\x{}', 'UTF8')")
            if form.program == "copy":
                query = f"COPY ({query}) TO STDOUT (FORMAT {form.mode}, HEADER, DELIMITER '{form.separator}')"
            else:
                postgres += [f"\\pset format {form.mode}", f"\\pset csv_fieldsep '{form.separator}'"]
            postgres.append(f"{query} \\g {path}")
    subprocess.run([SYSTEM_PYTHON, "-c", PANDAS], input=json.dumps(frames).encode(), check=True)
    subprocess.run(["sqlite3", "-bail", "-init", os.devnull], input="\n".join(sqlite).encode(), check=True)
    subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1"], input="\n".join(postgres).encode(), env=psql, check=True)


def select(table, from_hex):
    def value(cell):
        return "NULL" if cell is None else from_hex.format(cell.encode().hex())

    names = ", ".join(f'"{name}"' for name in table.names)
    rows = ", ".join("(" + ", ".join(map(value, row)) + ")" for row in table.rows)
    return f"WITH t({names}) AS (VALUES {rows}) SELECT * FROM t"


@contextmanager
def postgres():
    """Runs PostgreSQL on a socket in a temporary directory. Yields the environment for its clients."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    with tempfile.TemporaryDirectory() as directory:
        # The server refuses to run as root.
        user = "nobody" if os.geteuid() == 0 else None
        os.chmod(directory, 0o777 if user else 0o700)

        def run(program, *arguments):
            command = [programs / program, "--pgdata", f"{directory}/data", *arguments]
            subprocess.run(command, user=user, cwd=directory, stdout=subprocess.DEVNULL, check=True)

        run("initdb", "--no-sync", "--no-locale", "--encoding=UTF8", "--auth=trust", "--username=postgres")
        run("pg_ctl", "start", "--options", f"-F -h '' -k {directory}")
        try:
            yield {"PATH": os.environ["PATH"], "PGHOST": directory, "PGUSER": "postgres", "PGCLIENTENCODING": "UTF8"}
        finally:
            run("pg_ctl", "stop", "--mode=immediate")
