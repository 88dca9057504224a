"""A table that a real program has written reads back equal, or gets an error whose advice makes it do so."""

import csv
import io
import json
import os
import re
from collections import Counter, defaultdict
from decimal import Decimal

import pytest

from tables import Table, generate, without_separators
from writers import FORMS, write

FIRST_SEED = int(os.environ.get("DUNLIN_IMPORT_SEED", "0"))
TABLES = int(os.environ.get("DUNLIN_IMPORT_TABLES", "8"))
EXTENSIONS = {",": "csv", ";": "csv", "\t": "tsv", "|": "txt"}


@pytest.fixture(scope="module")
def files(tmp_path_factory, psql):
    directory = tmp_path_factory.mktemp("tables")
    files = []
    for seed in range(FIRST_SEED, FIRST_SEED + TABLES):
        for number, form in enumerate(FORMS):
            table = generate(seed * len(FORMS) + number)
            path = directory / f"{seed}-{number}.{EXTENSIONS[form.separator]}"
            files.append((path, form, without_separators(table) if form.quotes == "none" else table))
    write(files, psql)
    return files


def expected_objects(form, table, numbers):
    objects = [dict(zip(table.names, row, strict=True)) for row in table.rows]
    for index, fields in enumerate(objects):
        if form.program == "pandas":
            fields[""] = str(index)
        if numbers and fields["price"]:
            fields["price"] = Decimal(fields["price"])
    return {fields["id"]: fields for fields in objects}


def with_nulls(objects):
    return {key: {name: None if cell == "" else cell for name, cell in row.items()} for key, row in objects.items()}


def is_also_csv(path, form, table):
    """Returns whether a program that quotes could have written the same file for another table."""
    cells = [cell for row in table.rows for cell in row if cell and '"' in cell]
    try:
        list(csv.reader(io.StringIO(path.read_text(encoding="utf-8")), delimiter=form.separator, strict=True))
    except csv.Error:
        return False
    is_only_quoted_words = all(re.fullmatch(r'"\w+"', cell, re.ASCII) for cell in cells)
    return form.quotes != "postgres" and cells and all(cell[0] == '"' for cell in cells) and not is_only_quoted_words


def advised_options(errors, path, form, table, is_piped):
    """Returns the options that the error advises for this writer. Checks that the file has the cause that it names."""
    text = path.read_text(encoding="utf-8")
    assert "which is ambiguous" in errors
    if "--decimal point" in errors:
        prices = [row[table.names.index("price")] or "" for row in table.rows]
        assert is_piped or all(re.fullmatch(r"(-?\d+|-?[1-9]\d*\.\d{3})?", price) for price in prices)
        return ["--decimal", "point"]
    assert ("a backslash" in errors and "\\" in text) or ("a quote" in errors and '"' in text)
    assert form.separator in "\t|"
    assert f"--quotes {form.quotes} for" in errors
    return ["--quotes", form.quotes]


def round_trips(node, files, prefix, numbers=False, is_piped=False):
    """Returns the number of files of each form that have needed an option."""
    refused = Counter()
    for path, form, table in files:
        command = ["import", "-" if is_piped else path, "--key", f"{prefix}{path.stem}/{{id}}"]
        command += ["--numbers", "price"] if numbers else []
        options = []
        while (result := node.run(*command, *options, piped=path.read_bytes() if is_piped else b""))[0] != 0:
            print(form, path.read_bytes(), result[1])
            advised = advised_options(result[1], path, form, table, is_piped)
            assert advised[0] not in options
            options += advised
        refused[form] += bool(options)
    stored = defaultdict(dict)
    for name, fields in node.objects(prefix).items():
        stem, key = name.split("/")
        stored[stem][key] = fields
    for path, form, table in files:
        found, expected = stored[path.stem], expected_objects(form, table, numbers)
        if not form.keeps_empty_strings:
            expected = with_nulls(expected)
        if form.quotes == "none":
            found = with_nulls(found)
        if form.separator == "|" and is_also_csv(path, form, table):
            # With this separator, quotes around a field are those of CSV unless another quote shows that they are not.
            assert found.keys() == expected.keys()
        else:
            assert found == expected, (form, path.read_bytes())
    return +refused


def test_nearly_all_files_need_only_a_key(node, files):
    refused = round_trips(node, files, "text/")
    print(f"{refused.total()} of {len(files)} files have needed an option: {refused}")
    assert refused.total() <= 0.05 * len(files), refused


ORDINARY = {
    "summer": [["spring", "10"], ["winter", "20"], ["summer", "30"]],
    "consumer": [["basic", "1"], ["pro", "1"], ["consumer", "2"]],
    "totally": [["partly", "1"], ["mostly", "2"], ["totally", "3"]],
    "json_with_quotes": [["1", json.dumps({"a": 'say "hi"'})]],
    "json_with_line_break": [["1", json.dumps({"a": "x\ny"})]],
    "json_after_backslashes": [["1", "a\\\\b"], ["2", json.dumps(["x"])]],
}


@pytest.mark.parametrize("name", ORDINARY)
def test_ordinary_csv_needs_no_option(node, psql, tmp_path, name):
    table = Table(["id", "a"], ORDINARY[name])
    forms = [form for form in FORMS if form.quotes == "postgres"]
    files = [(tmp_path / f"{number}.{EXTENSIONS[form.separator]}", form, table) for number, form in enumerate(forms)]
    write(files, psql)
    assert not round_trips(node, files, f"{name}/")


def test_quotes_of_sqlite_between_bars_need_no_option(node, psql, tmp_path):
    table = Table(["id", "a"], [["a b", "Zoë"], ["2", "O'Neil"]])
    forms = [form for form in FORMS if form.separator == "|"]
    files = [(tmp_path / f"{number}.txt", form, table) for number, form in enumerate(forms)]
    write(files, psql)
    assert not round_trips(node, files, "bars/")


def test_prices_keep_their_value(node, files):
    round_trips(node, files[::5], "numbers/", numbers=True)


def test_pipe_gives_the_same_keys(node, files):
    round_trips(node, files[::7], "piped/", numbers=True, is_piped=True)
