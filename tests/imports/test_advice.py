"""Each test provokes an error of `dunlin import`, does what it says, and checks what is stored."""

import base64
import gzip
import json
import lzma
import re
import subprocess
import time
from datetime import datetime
from decimal import Decimal

import pytest

ADA = {"1": {"id": "1", "a": "Zoë"}}
TEXT = "id,a\n1,Zoë\n"


def a(*values):
    return {str(number): {"id": str(number), "a": value} for number, value in enumerate(values, start=1)}


class Importer:
    """Imports files under a prefix that belongs to one test."""

    def __init__(self, node, directory):
        self.node, self.file, self.prefix = node, directory / "input", f"{directory.name}/"
        self.key = ["--key", self.prefix + "{id}"]

    def run(self, data, *options):
        self.file.write_bytes(data.encode() if isinstance(data, str) else data)
        return self.node.run("import", self.file, *options)

    def fails(self, data, *options):
        status, errors = self.run(data, *options)
        assert status != 0
        return errors

    def objects(self, data, *options):
        status, errors = self.run(data, *self.key, *options)
        assert status == 0, errors
        return self.node.objects(self.prefix)

    def values(self, data):
        """Returns each value with the minutes that it has left."""
        status, errors = self.run(data)
        assert status == 0, errors
        return {key: (item["value"], minutes_left(item)) for key, item in self.node.items(self.prefix).items()}


def minutes_left(item):
    if expiry := item.get("expires_at"):
        return round((datetime.fromisoformat(expiry.replace("Z", "+00:00")).timestamp() - time.time()) / 60)
    return None


@pytest.fixture
def importer(node, tmp_path):
    return Importer(node, tmp_path)


# The input, its options, the options that the error names for it, and the result.
OPTIONS = {
    "sqlite_tabs": ('id\ta\n1\t"Ada L"\n2\t\n', "", "--quotes postgres", a("Ada L", None)),
    "literal_quotes": ('id\ta\n1\t"Ada L"\n', "", "--quotes none", a('"Ada L"')),
    "sqlite_list": ('id|a\n1|"Hello"\n2|"Ada L"\n', "", "--quotes none", a('"Hello"', '"Ada L"')),
    "forced_quotes": ('id|a\n"1"|"Hello"\n', "", "--quotes postgres", a("Hello")),
    "mysql_last_quote": ('id,a\n1,"5\\""\n2,",x"\n', "", "--quotes mysql", a('5"', ",x")),
    "point_between_commas": ("id,a\n1,1.125\n", "--numbers a", "--decimal point", a(Decimal("1.125"))),
    "thousands_between_commas": ("id,a\n1,1.125\n", "--numbers a", "--decimal comma", a(1125)),
    "literal_backslash": ('id,a\n1,"\\\\a, b"\n2,\n', "", "--quotes postgres", a("\\\\a, b", None)),
    "copy": ('id\ta\n1\t"x"\n2\t\\N\n3\ta\\nb\n', "", "--quotes text", a('"x"', None, "a\nb")),
    "mysql": ('"id","a"\n1,"\\"x\\",\\\ny"\n2,\\N\n', "", "--quotes mysql", a('"x",\ny', None)),
    "point": ("id;a\n1;1.250\n", "--numbers a", "--decimal point", a(Decimal("1.25"))),
    "comma": ("id;a\n1;1.250\n", "--numbers a", "--decimal comma", a(1250)),
    "windows": (TEXT.encode("cp1252"), "", "--encoding windows-1252", ADA),
    "utf16": (TEXT.encode("utf-16le"), "", "--encoding utf-16le", ADA),
    "duplicates": ("id,a\n1,x\n1,Zoë\n", "", "--allow-duplicates", ADA),
    "totals": ("id,a\n1,1\n2,2\nSum,3\n", "", "--allow-totals", {**a("1", "2"), "Sum": {"id": "Sum", "a": "3"}}),
    "delimiter": ("id:a\n1:Zoë\n", "", "--delimiter=:", ADA),
}


@pytest.mark.parametrize("name", OPTIONS)
def test_named_option(importer, name):
    data, options, advice, expected = OPTIONS[name]
    assert advice.split("=")[0] in importer.fails(data, *importer.key, *options.split())
    assert importer.objects(data, *options.split(), *advice.split()) == expected


# The input, what the error says, the input after that change, and the result.
EDITS = {
    "totals": ("id,a\n1,1\n2,2\nSum,3\n", "remove it", "id,a\n1,1\n2,2\n", a("1", "2")),
    "header": (TEXT + "ID,A\n", "remove the row", TEXT, ADA),
    "title": ("Sorted by,ID\n\n" + TEXT, "remove the title", TEXT, ADA),
    "unquoted": ("id,a\n1,x,y\n", "needs quotes", 'id,a\n1,"x,y"\n', a("x,y")),
    "nan": ('{"id":"1","a":NaN}', "write null", '{"id":"1","a":null}', a(None)),
    "infinity": ('{"id":"1","a":-Infinity}', "write null", '{"id":"1","a":null}', a(None)),
    "xz": (lzma.compress(TEXT.encode()), "or use gzip", gzip.compress(TEXT.encode()), ADA),
    "workbook": (b"PK\x03\x04", "save the sheet as CSV", "\ufeffid,a\r\n1,Zoë\r\n", ADA),
}


@pytest.mark.parametrize("name", EDITS)
def test_changed_input(importer, name):
    data, advice, changed, expected = EDITS[name]
    assert advice in importer.fails(data, *importer.key)
    assert importer.objects(changed) == expected


@pytest.mark.parametrize("label", ["Total:", "Grand Total", "SUM", "Sub-total", "Gesamtsumme"])
def test_word_for_totals(importer, label):
    assert "--allow-totals" in importer.fails(f"id,a\nx,10\ny,20\n{label},30\n", *importer.key)


def test_missing_key(importer):
    assert "CSV needs --key" in importer.fails(TEXT)
    assert "pass a template such as --key" in importer.fails(json.dumps(ADA["1"]))
    assert importer.objects(TEXT) == importer.objects(json.dumps(ADA["1"])) == ADA


@pytest.mark.parametrize("quotes", ["text", "mysql"])
def test_csv_that_was_taken_for_a_dump(importer, quotes):
    data = 'id,a\n1,"C:\\Users"\n2,\n'
    assert "import it without --quotes" in importer.fails(data, *importer.key, "--quotes", quotes)
    assert importer.objects(data) == a("C:\\Users", None)


def noted_options(importer, data):
    """Returns the options of the note about numbers, as a shell passes them on."""
    options = re.search(r"add (--numbers.*)", importer.run(data, *importer.key)[1])[1]
    return subprocess.check_output(f"printf '%s\\n' {options}", shell=True).decode().splitlines()


def test_note_about_numbers(importer):
    data = "id,a\n1,1.250\n2,4.5\n3,\n"
    assert importer.objects(data, *noted_options(importer, data)) == a(Decimal("1.25"), Decimal("4.5"), None)


@pytest.mark.parametrize("name", ["price, net, EUR", "a,b", "$net `x`", "-5%", "it's", '5" \\ 2', "größe", "x\ny"])
def test_note_about_numbers_with_any_name(importer, name):
    quoted = name.replace('"', '""')
    data = f'id;a;"{quoted}";b\n1;2;3;4\n'
    # The note leaves out a name that it cannot print as it is.
    expected = {"id": "1", "a": 2, name: 3 if name.isprintable() else "3", "b": 4}
    assert importer.objects(data, *noted_options(importer, data)) == {"1": expected}


# The fields of a permanent key and of one with 15 minutes left, and the conversion of their expiry.
DUMPS = {
    "redis-dump": ({"db": 0, "ttl": -1, "type": "string", "size": 5}, {"db": 0, "ttl": 900}, None),
    "rdb-cli": ({"db": 0, "type": "string"}, {"db": 0, "type": "string", "expiry": None}, "expiry"),
    "workers-kv": ({"value": "Z3JlZW4=", "base64": True}, {"expiration_ttl": 900}, "expiration_ttl"),
}


@pytest.mark.parametrize("name", DUMPS)
def test_dump_keeps_its_expiry_and_its_bytes(importer, name):
    permanent, expiring, expiry = DUMPS[name]
    records = [
        {"key": importer.prefix + "colour", "value": "green", **permanent},
        {"key": importer.prefix + "session", "value": "ada", **expiring},
    ]
    if expiry == "expiry":
        records[1][expiry] = int(time.time() + 900) * 1000
    errors = importer.fails("\n".join(map(json.dumps, records))).splitlines()
    for record, error in zip(records, errors, strict=False):
        unknown = json.loads(re.search(r"unknown fields (\[.*?\])", error)[1])
        assert set(unknown) == record.keys() - {"key", "value", "ttl"}
        assert 'to "ttl", in seconds from now or "none"' in error
        assert 'in base64 to "value_b64"' in error
        if expiry in record:
            record["ttl"] = int(record[expiry] / 1000 - time.time()) if expiry == "expiry" else record[expiry]
        if record.get("ttl") == -1:
            record["ttl"] = "none"
        if "base64" in record:
            record["value_b64"] = record.pop("value")
        for field in unknown:
            del record[field]
    assert importer.values(json.dumps(records)) == {"colour": ("green", None), "session": ("ada", 15)}


def test_redis_snapshot(importer):
    errors = importer.fails(b"REDIS0011\xfa")
    assert 'the seconds that a key has left as "ttl"' in errors
    record = {**json.loads(re.search(r"\{.*\}", errors)[0]), "key": importer.prefix + "a", "ttl": 900}
    assert importer.values(json.dumps(record)) == {"a": ("b", 15)}


@pytest.mark.parametrize("source", ["etcd", "Consul"])
def test_conversion_with_jq(importer, source):
    def encoded(text):
        return base64.b64encode(text.encode()).decode()

    key = importer.prefix + "port"
    pair = {"key": encoded(key), "create_revision": 2, "mod_revision": 2, "value": encoded("80")}
    leased = {**pair, "key": encoded(importer.prefix + "leader"), "lease": 7587869374532}
    dumps = {
        "etcd": {"header": {}, "kvs": [pair, leased]},
        "Consul": [{"key": key, "flags": 0, "value": encoded("80")}],
    }
    data = json.dumps(dumps[source])
    command = re.search(r"jq '.*'", importer.fails(data))[0]
    assert importer.values(subprocess.check_output(command, shell=True, input=data.encode())) == {"port": ("80", None)}


USERS = """CREATE TABLE users (id text, a text); INSERT INTO users VALUES ('1', '"Ada L"'), ('2', NULL), ('3', '')"""


def test_sqlite_database(importer, tmp_path):
    subprocess.run(["sqlite3", "FILE", USERS], cwd=tmp_path, check=True)
    command = re.search(r"sqlite3 .*'", importer.fails((tmp_path / "FILE").read_bytes(), *importer.key))[0]
    assert importer.objects(subprocess.check_output(command, shell=True, cwd=tmp_path)) == a('"Ada L"', None, "")


def test_sql_dump(importer, psql):
    subprocess.run(["psql", "-Xqc", USERS], env=psql, check=True)
    errors = importer.fails(subprocess.check_output("pg_dump", env=psql), *importer.key)
    command, options = re.search(r"(psql .*'), and import that with (.*)", errors).groups()
    data = subprocess.check_output(command, shell=True, env=psql)
    assert importer.objects(data, *options.split()) == a('"Ada L"', None, "")


def test_export_with_a_template(importer):
    line = json.dumps({"key": importer.prefix + "a", "siblings": [{"value_b64": "Yg=="}]})
    assert "import it without --key" in importer.fails(line, *importer.key)
    assert importer.values(line) == {"a": ("b", None)}
