use super::dialect::Signs;
use super::json::JsonRecords;
use super::open::{InputArgs, OpenError};
use super::record::{Location, Record, Records};
use super::row::MAX_FIELDS;
use super::template::KeyTemplate;
use clap::Parser;
use std::fs;
use std::io::{self, Cursor, Read};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    input: InputArgs,
}

/// Returns one byte per read, as a slow pipe can.
struct SingleBytes(Cursor<Vec<u8>>);

impl Read for SingleBytes {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

fn describe((location, record): (Location, Record)) -> String {
    match record {
        Record::Exported(_) | Record::Listed(_) => format!("{location}: exported"),
        Record::Skipped(_) => format!("{location}: skipped"),
        Record::Note(note) => note,
        Record::Invalid(error) => format!("{location}: {error}"),
        Record::New(value) => {
            let bytes = io::read_to_string(value.bytes).unwrap();
            let content_type = value.options.content_type.unwrap_or_default();
            format!("{location}: {} = {bytes} ({content_type})", value.key.escape_ascii())
        }
    }
}

/// Asserts how the description of each record or error starts.
#[track_caller]
fn check(arguments: &str, input: impl AsRef<[u8]>, expected: &[&str]) {
    let args = Command::parse_from(format!("import {arguments}").split_whitespace()).input;
    let bytes = Cursor::new(input.as_ref().to_vec());
    let readers: [Box<dyn Read + Send>; 2] = [Box::new(bytes.clone()), Box::new(SingleBytes(bytes))];
    for reader in readers {
        compare(args.open_stream(reader, Signs::default()), expected);
    }
}

/// Like [`check`], for a file with the key column `id`.
#[track_caller]
fn check_file(options: &str, input: impl AsRef<[u8]>, expected: &[&str]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, input).unwrap();
    let arguments = format!("import {} --key {{id}} {options}", file.path().display());
    compare(Command::parse_from(arguments.split_whitespace()).input.open(), expected);
}

#[track_caller]
fn compare(records: Result<Records<'_>, OpenError>, expected: &[&str]) {
    let found = match records.and_then(|records| Ok(records.collect::<io::Result<Vec<_>>>()?)) {
        Ok(records) => records.into_iter().map(describe).collect(),
        Err(error) => vec![error.to_string()],
    };
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}\n{expected}");
    }
}

#[test]
fn only_the_value_can_have_very_many_elements() {
    let many = "0,".repeat(1 << 19);
    let lines = [
        format!(r#"{{"key":"a","siblings":[{many}0]}}"#),
        format!(r#"{{"key":"b","value":1,"metadata":[{many}0]}}"#),
        format!(r#"{{"key":"c","value":[{many}0]}}"#),
    ];
    let mut records = JsonRecords::new(Cursor::new(lines.join("\n")), None, usize::MAX);
    for expected in ["line 1: the record has more than", "line 2: the record has more than", "line 3: c = [0,"] {
        assert!(describe(records.read().unwrap().unwrap()).starts_with(expected), "{expected}");
    }
}

#[test]
fn key_is_found_after_many_members() {
    let others = Vec::from_iter((0..100).map(|number| format!(r#""{number}":0"#))).join(",");
    let object = format!(r#"{{"id":1,{others},"id":2,"a":{{{others},"b":3}}}}"#);
    check("--key {id}/{a.b}", object, &["line 1: 2/3 = "]);
}

#[test]
fn line_with_key_and_value_is_stored_exactly_or_refused() {
    for (line, expected) in [
        (r#"{"key": "a", "value": "b\n"}"#, "a = b\n (text/plain; charset=utf-8)"),
        (r#"{"key":7,"value":{"z": 1.10,"a":1e999}}"#, r#"7 = {"z": 1.10,"a":1e999} (application/json)"#),
        (r#"{"key":"a","value":123456789012345678901234}"#, "a = 123456789012345678901234 (application/json)"),
        (r#"{"key":"a","value":null,"ttl":null}"#, "a = null (application/json)"),
        (r#"{"key":"a","value":"","content_type":"x/y"}"#, "a =  (x/y)"),
        (r#"{"key_b64":"/w==","value_b64":"eA=="}"#, r"\xff = x ()"),
        (r#"{"key":"a","siblings":[],"other":1}"#, "exported"),
        (r#"{"key":"a","value":1,"siblings":[]}"#, r#"unknown fields ["siblings"]"#),
        (r#"{"key":"a"}"#, r#"expected either "value""#),
        (r#"{"key":"a","value":"","value_b64":""}"#, r#"expected either "value""#),
        (r#"{"id":1}"#, r#"expected either "key""#),
        (r#"{"key":"","value":1}"#, "the key has 0 bytes"),
        (r#"{"key":"a","value":1,"tll":5,"ttl":-1,"db":0}"#, r#"unknown fields ["db", "tll"]"#),
        (r#"{"key":"a","value":1,"ttl":-1}"#, r#"the field "ttl" must be"#),
        (r#"{"key":"a","value":"\ud83d"}"#, r#"the field "value" has an unpaired surrogate"#),
        (r#"{"key":"a","value":1}{}"#, "invalid JSON: trailing characters at column 22"),
        (r#"{"key":"a","value":1,"metadata":{"A":"x","a":"y"}}"#, r#"the field "metadata" has names"#),
        (r#"{"key":"a","value":1,"metadata":{"a":" x"}}"#, r#"the field "metadata" has a value"#),
        ("[1]", "invalid JSON: expected an object"),
    ] {
        check("", format!("\u{feff}\r\n{line}\r\n"), &[&format!("line 2: {expected}")]);
    }
}

#[test]
fn key_template_takes_only_scalar_fields() {
    for (line, expected) in [
        (r#"{"a": {"b":18446744073709551617}}"#, r#"{18446744073709551617} = {"a": {"b":18446744073709551617}} ("#),
        (r#"{"a.b":"007","a":{"b":1},"siblings":[]}"#, "{007} = "),
        (r#"{"a":1}"#, r#"the field "a.b" is missing"#),
        (r#"{"a.b":null}"#, r#"the field "a.b" is null"#),
        (r#"{"a.b":""}"#, r#"the field "a.b" is empty"#),
        (r#"{"a.b":[1]}"#, r#"the field "a.b" is an object or array"#),
    ] {
        check("--key {{{a.b}}}", format!("\u{feff}\n {line}\r\n"), &[&format!("line 2: {expected}")]);
    }
    for invalid in ["", "user/", "{{id}}", "{}", "{id", "{id}}", "{a{b}"] {
        assert!(invalid.parse::<KeyTemplate>().is_err(), "{invalid}");
    }
}

#[test]
fn reading_continues_after_a_line_that_is_too_long() {
    let input = b"{\"key\":1,\"value\":23456}\n{\"key\":1,\"value\":2}\n";
    let mut lines = JsonRecords::new(input.as_slice(), None, 19);
    assert_eq!(describe(lines.read().unwrap().unwrap()), "line 1: the line exceeds 19 bytes");
    assert_eq!(describe(lines.read().unwrap().unwrap()), "line 2: 1 = 2 (application/json)");
}

#[test]
fn csv_rows_have_the_number_of_their_first_line() {
    for (line_break, escaped) in [("\n", r"\n"), ("\r\n", r"\r\n"), ("\r", r"\r")] {
        let input = "\u{feff}\"id\",a\n007,\"x,\n\"\"y\"\"\"\n\n2\n3,x,y\n,x\nid,a\n4,5\" disk\n5,";
        let expected = [
            &format!(r#"line 2: 007 = {{"id":"007","a":"x,{escaped}\"y\""}} (application/json)"#),
            "line 5: the row has 1 fields, but the header has 2",
            "line 6: the row has 3 fields",
            r#"line 7: the field "id" is empty"#,
            r#"line 9: 4 = {"id":"4","a":"5\" disk"}"#,
            r#"line 10: 5 = {"id":"5","a":null}"#,
        ];
        check("--key {id}", input.replace('\n', line_break), &expected);
    }
}

#[test]
fn malformed_csv_row_is_not_stored() {
    let merged =
        "line 2: a quoted field is not closed, follows a space, or contains an undoubled quote; the row ends on line 3";
    check("--key {id}", "id,a\n1,\"x\n2,y\n", &[merged]);
    check("--key {id}", "id,a\n1,\"x\n2,\"y\"\n3,\"\"", &[merged, "line 4: 3 = "]);
    check("--key {id}", b"id\n\xe9\n2", &["line 2: the text is not UTF-8", "line 3: 2 = "]);
    check("--key {id}", format!("id\n{}", ",".repeat(MAX_FIELDS)), &["line 2: the row exceeds"]);
}

#[test]
fn number_columns_keep_their_digits() {
    let expected = [
        r#"line 2: a = {"id":"a","n":-12345678901234567890.10}"#,
        r#"line 3: b = {"id":"b","n":null}"#,
        r#"line 4: the field "n" is not a JSON number"#,
        r#"line 5: the field "n" is not a JSON number"#,
    ];
    check("--key {id} --numbers n", "id,n\na,-12345678901234567890.10\nb,\nc,007\nd,true", &expected);
}

#[test]
fn columns_with_only_numbers_are_named_at_the_end() {
    let note = "numbers were stored as strings; to compare or sort them, import again and add --numbers=age";
    check(
        "--key {id} --quotes csv",
        "id,zip,age,empty\n1,01234,36,\n2,98765,,",
        &["line 2: 1 = ", "line 3: 2 = ", note],
    );
}

#[test]
fn format_and_header_are_checked_before_the_first_record() {
    for (arguments, input, expected) in [
        ("a.TSV --key {id}", "\tid\n0\t1", r#"line 2: 1 = {"":"0","id":"1"}"#),
        ("--key {id} --format csv --delimiter ;", "[a];id\n0,5;1", r#"line 2: 1 = {"[a]":"0,5","id":"1"}"#),
        ("a.jsonl --key {id}", "id", "line 1: invalid JSON"),
        ("a.csv", r#"{"key":"a","siblings":[]}"#, "line 1: exported"),
        ("a.csv", "id\n1", "CSV needs a key template"),
        ("--key {id}", "id,a,a\n1,2,3", r#"line 1: the CSV header has two columns named "a""#),
        ("--key {id}", "id:a\n1:2", r#"line 1: the CSV header has no column "id", only ["id:a"]"#),
        ("--key {id}", "Users\nno;a\n1;2", r#"line 2: the CSV header has no column "id", only ["no", "a"]"#),
        ("--key {id} --numbers n", "id\n1", r#"line 1: the CSV header has no column "n""#),
        ("--key {id} --numbers id", "{}", "--delimiter, --quotes and --numbers apply only to CSV"),
    ] {
        check(arguments, input, &[expected]);
    }
    for (start, kind) in [
        (&b"\x28\xb5\x2f\xfd"[..], "is compressed"),
        (b"PK\x03\x04\n\n", "is a spreadsheet"),
        (b"REDIS0011\xfa\n\n", "is a Redis dump"),
        (b"i\0d\0\n\0", "has NUL bytes"),
    ] {
        check("", start, &[&format!("the input {kind}")]);
    }
    for empty in ["", "\u{feff}\n", "id\n"] {
        check("--key {id}", empty, &[]);
    }
}

#[test]
fn directory_yields_only_its_own_regular_files() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().join("root");
    fs::create_dir_all(root.join("a")).unwrap();
    for (name, contents) in [("../secret", "s"), ("_empty", ""), ("a/b.HTML", "b")] {
        fs::write(root.join(name), contents).unwrap();
    }
    for (name, target) in [("a/up", ".."), ("in.txt", "a/b.HTML"), ("loop", "loop"), ("out", "../secret")] {
        symlink(target, root.join(name)).unwrap();
    }
    UnixListener::bind(root.join("socket")).unwrap();
    let link = temporary.path().join("link");
    symlink(&root, &link).unwrap();

    let open = |key| Command::parse_from(["import", link.to_str().unwrap(), "--key", key]).input.open();
    let found = Vec::from_iter(open("s/{path}").unwrap().map(|record| describe(record.unwrap())));
    let expected = [
        "_empty: s/_empty =  ()",
        "a/b.HTML: s/a/b.HTML = b (text/html)",
        "a/up: skipped",
        "in.txt: s/in.txt = b (text/plain)",
        "loop: skipped",
        "out: skipped",
        "socket: skipped",
    ];
    assert_eq!(found, expected.map(|line| format!("{}/{line}", link.display())));
    assert!(open("{id}").is_err());
}

#[test]
fn file_that_changes_after_it_was_opened_is_an_error() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("log"), "a").unwrap();
    let mut records = Command::parse_from(["import", root.path().to_str().unwrap()]).input.open().unwrap();
    let Some(Ok((_, Record::New(value)))) = records.next() else { panic!("the file is readable") };
    fs::write(root.path().join("log"), "ab").unwrap();
    assert_eq!(io::read_to_string(value.bytes).unwrap_err().to_string(), "the file changed while it was read");
}

#[test]
fn ambiguous_quotes_are_refused() {
    let rows = "id\ta\n1\t\"x\n2\t12\"\n";
    check("a.tsv --key {id}", rows, &["line 2: a quote may be a part of its field, which is ambiguous"]);
    check("a.tsv --key {id} --quotes csv", rows, &[r#"line 2: 1 = {"id":"1","a":"x\n2\t12"}"#]);
    check("a.tsv --key {id} --quotes text", rows, &[r#"line 2: 1 = {"id":"1","a":"\"x"}"#, "line 3: 2 = "]);
    check("--key {id}", "id|a\n1|\"x\"\n", &["line 2: a quote may be"]);
    let late_sign = "id|a\n1|\"x y\"\n2|5\" disk\n";
    check("--key {id}", late_sign, &["line 3: a quote may be"]);
    check_file("", late_sign, &[r#"line 2: 1 = {"id":"1","a":"\"x y\""}"#, "line 3: 2 = "]);
    check("--key {id}", "id,a,b\n1, \"x,y\"", &["line 2: a quoted field"]);
}

#[test]
fn export_is_not_stored_under_a_key_template() {
    for line in [r#"{"key":"a","siblings":[{"value_b64":""}]}"#, r#"{"key":"a","part":{"bytes_b64":""}}"#] {
        check("--key {key}", line, &["line 1: the line is from `dunlin export`"]);
    }
    check("--key {key}", r#"{"key":"ada","siblings":[{"name":"bo"}],"part":1}"#, &["line 1: ada = "]);
}

#[test]
fn entry_that_becomes_a_link_during_the_import_is_not_followed() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().join("root");
    for (name, contents) in [("root/a.txt", "é"), ("root/b", ""), ("root/c/d", ""), ("secret/d", "secret")] {
        let path = temporary.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    let mut records = Command::parse_from(["import", root.to_str().unwrap()]).input.open().unwrap();
    assert!(describe(records.next().unwrap().unwrap()).ends_with("a.txt = é (text/plain; charset=utf-8)"));
    for (name, target) in [("b", "../secret/d"), ("c", "../secret")] {
        fs::rename(root.join(name), temporary.path().join(name)).unwrap();
        symlink(target, root.join(name)).unwrap();
    }
    let refused = Vec::from_iter(records.map(|record| matches!(record, Ok((_, Record::Invalid(_))))));
    assert_eq!(refused, [true, true]);
}

#[test]
fn contents_of_a_file_reveal_a_backup_or_another_charset() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("a"), super::open::BACKUP_MAGIC).unwrap();
    // GBK text whose first character is also valid UTF-8.
    fs::write(root.path().join("b.html"), b"\xc4\xbf\xc4\xe3").unwrap();
    let mut records = Command::parse_from(["import", root.path().to_str().unwrap()]).input.open().unwrap();
    assert!(describe(records.next().unwrap().unwrap()).contains("dunlin restore"));
    let Some(Ok((_, Record::New(page)))) = records.next() else { panic!("the file is readable") };
    assert_eq!(page.options.content_type.as_deref(), Some("text/html"));
}

/// The samples are the output of PostgreSQL 15 and MariaDB 10.11 for the same table.
#[test]
fn database_dumps_yield_the_values_of_their_table() {
    let rows = [
        r#"1 = {"id":"1","n":1.50,"note":"a\tb\nc\r\nd"}"#,
        r#"2 = {"id":"2","n":null,"note":null}"#,
        r#"3 = {"id":"3","n":0,"note":""}"#,
        r#"4 = {"id":"4","n":0,"note":"\\N"}"#,
        r#"5 = {"id":"5","n":0,"note":"C:\\new\\"}"#,
        r#"6 = {"id":"6","n":0,"note":"\"é\", x|y"}"#,
        r#"7 = {"id":"7","n":0,"note":"\b\f\u000b\u001a"}"#,
        r#"8 = {"id":"8","n":0,"note":"\n\\.\n"}"#,
    ];
    let postgres = include_str!("samples/postgres.tsv");
    let with_crlf = postgres.replace('\n', "\r\n");
    let cut_from_sql = format!("id\tn\tnote{}", include_str!("samples/postgres.sql").split_once("stdin;").unwrap().1);
    let consecutive = [2, 3, 4, 5, 6, 7, 8, 9];
    for (options, input, lines) in [
        ("", postgres, consecutive),
        ("", with_crlf.as_str(), consecutive),
        ("", cut_from_sql.as_str(), consecutive),
        ("--delimiter |", include_str!("samples/postgres-pipes.txt"), consecutive),
        ("", include_str!("samples/mysql.tsv"), [2, 5, 6, 7, 8, 9, 10, 11]),
    ] {
        let expected = Vec::from_iter(lines.iter().zip(rows).map(|(line, row)| format!("line {line}: {row}")));
        let expected = Vec::from_iter(expected.iter().map(String::as_str));
        check(&format!("--key {{id}} --quotes text --numbers n {options}"), input, &expected);
    }
}

#[test]
fn row_of_a_dump_is_decoded_or_refused() {
    for (row, expected) in [
        (r"1|\1011\x4a\xc3\251\0\Z", r#"1 = {"id":"1","a":"A1Jé\u0000\u001a"}"#),
        ("1|x\r\n", r#"1 = {"id":"1","a":"x\r"}"#),
        (r"1|\012", "an escaped 0 before a digit"),
        (r"1|\xff", "the text is not UTF-8"),
        (r"1|C:\Users", "a backslash starts no escape"),
        (r"1|\Nx", "a backslash starts no escape"),
        (r"1|x\", "a backslash starts no escape"),
        (r"\N|x", r#"the field "id" is null"#),
    ] {
        check("--key {id} --quotes text --delimiter |", format!("id|a\n{row}"), &[&format!("line 2: {expected}")]);
    }
}

#[test]
fn dump_that_is_not_one_table_with_a_header_is_refused() {
    for arguments in ["", "--key {id}", "--key {id} --quotes text"] {
        check(arguments, include_str!("samples/postgres.sql"), &["the input is an SQL dump"]);
    }
    for (key, input, expected) in [
        ("{id}", "COPY notes (n, id, note) FROM stdin;\n", "the input is an SQL dump"),
        ("{id}", include_str!("samples/postgres-headerless.tsv"), "line 1: the first row must name the columns"),
        ("{1}", "1\ta\n2\tb\n", "line 1: the first row must name the columns"),
        ("{id}", "id\ta\r1\tb\r", "line 1: the first row must name the columns"),
        ("{id}", "id\n1\n\\.\n2\n", "line 4: the input continues after the end marker"),
    ] {
        check(&format!("--key {key} --quotes text"), input, &[expected]);
    }
}

#[test]
fn ambiguous_backslashes_are_refused() {
    for field in [r"\N", r"C:\new", r"a\\b"] {
        let refused = ["line 2: a backslash may start an escape"];
        check("a.tsv --key {id}", format!("id\ta\n1\t{field}\n"), &refused);
        check("--key {id} --delimiter |", format!("id|a\n1|{field}\n"), &refused);
        let kept = format!(r#"line 2: 1 = {{"id":"1","a":{field:?}}}"#);
        check("a.tsv --key {id} --quotes none", format!("id\ta\n1\t{field}\n"), &[&kept]);
    }
    check("a.tsv --key {id}", "id\ta\n1\tC:\\Users\\bo", &[r#"line 2: 1 = {"id":"1","a":"C:\\Users\\bo"}"#]);
}

#[test]
fn empty_field_without_quotes_is_null_unless_the_input_is_named_csv() {
    for (options, empty) in [("", "null"), ("--quotes postgres", "null"), ("--quotes csv", r#""""#)] {
        let mut expected = ["line"; 8];
        let unquoted = format!(r#"line 5: 2 = {{"id":"2","n":null,"note":{empty}}}"#);
        expected[1] = &unquoted;
        expected[2] = r#"line 6: 3 = {"id":"3","n":0,"note":""}"#;
        expected[3] = r#"line 7: 4 = {"id":"4","n":0,"note":"\\N"}"#;
        check_file(&format!("--numbers n {options}"), include_str!("samples/postgres.csv"), &expected);
    }
}

#[test]
fn hidden_files_are_skipped() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join(".git")).unwrap();
    fs::create_dir(root.path().join(".well-known")).unwrap();
    for name in [".git/config", ".env", ".netrc", ".well-known/.htpasswd", ".well-known/security.txt"] {
        fs::write(root.path().join(name), "x").unwrap();
    }
    let records = Command::parse_from(["import", root.path().to_str().unwrap()]).input.open().unwrap();
    let skipped = Vec::from_iter(records.map(|record| matches!(record, Ok((_, Record::Skipped(_))))));
    assert_eq!(skipped, [true, true, true, true, false]);
}

#[test]
fn table_as_people_save_it_yields_the_same_record() {
    for (input, line) in [
        ("id, name\n1, Zoë\n", 2),
        ("\"id\" , \"name\"\n  \n\"1\" , \"Zoë\" \n", 3),
        ("id,name,\n1,Zoë,\n", 2),
        (",id,name,,\n,,,,\n,1,Zoë\n , ,\n", 3),
        ("\"id\",\"name\",\"\"\n\"1\",\"Zoë\",\n,,\n", 2),
        ("id;name\r\n1;Zoë\r\n", 2),
        ("id|name\r1|Zoë\r", 2),
        ("id\tname\n1\tZoë", 2),
    ] {
        check("--key {id}", input, &[&format!(r#"line {line}: 1 = {{"id":"1","name":"Zoë"}} "#)]);
    }
    for title in ["Users,,\n,,\n", "sep=;\n\n", "\"Users; all,\nof them\"\n"] {
        let expected = [r#"line 4: 1 = {"ID":1,"Name":"a,b"}"#, "line 3 is the header"];
        check("--key {id} --numbers id", format!("{title}ID;Name\n1;a,b\n"), &expected);
    }
    check("--key {id}", "id,a\n1, b ", &[r#"line 2: 1 = {"id":"1","a":" b "}"#]);
    check("--key {id}", "id,,\n1,a,b", &["line 2: the row has values in several columns without a name"]);
}

#[test]
fn input_is_decompressed_and_decoded() {
    let expected = [r#"line 2: 1 = {"id":"1","a":"é€"}"#];
    let utf16 = Vec::from_iter("\u{feff}id,a\r\n1,é€".encode_utf16().flat_map(u16::to_le_bytes));
    check("--key {id}", &utf16, &expected);
    check("--key {id} --encoding utf-16le", &utf16[2..], &expected);
    check("--key {id} --encoding latin1", b"id,a\n1,\xe9\x80", &expected);
    check("--key {id} --encoding latin1", "\u{feff}id,a\n1,é€", &expected);
    let gzip = flate2::read::GzEncoder::new(utf16.as_slice(), flate2::Compression::fast());
    let gzip = dunlin_host::text::read_at_most(gzip, 1000).unwrap();
    check("a.csv.gz --key {id}", &gzip, &expected);
    check("a.csv.gz --key {id}", &gzip[..gzip.len() - 4], &["unexpected end of file"]);
}

#[test]
fn invalid_bytes_in_any_encoding_are_an_error_with_their_line() {
    let utf16 = Vec::from_iter("\u{feff}id\n1\n".encode_utf16().flat_map(u16::to_le_bytes));
    for (option, input) in [
        ("--encoding shift_jis", b"id\n1\nZo\xe9\n".to_vec()),
        ("--encoding gbk", b"id\n1\n\x81".to_vec()),
        ("", [&utf16[..], b"\0\xd8\n\0"].concat()),
        ("", [&utf16[..], b"2"].concat()),
    ] {
        check(
            &format!("--key {{id}} {option}"),
            input,
            &["line 2: 1 = ", "line 3: the text is not UTF-8, or not valid"],
        );
    }
    check("--encoding shift_jis", b"{\"key\":1,\"value\":\"\xe9\"}", &["line 1: invalid JSON: the text is not"]);
}

#[test]
fn csv_of_mysql_needs_its_option() {
    let sample = "id,a\n0,\\N\n1,\"C:\\\\new\"\n2,\"x,\\\n\\\"y\\\"\\01\"\n3,\"\\\\N\"\n";
    let expected = [
        r#"line 2: 0 = {"id":"0","a":null}"#,
        r#"line 3: 1 = {"id":"1","a":"C:\\new"}"#,
        r#"line 4: 2 = {"id":"2","a":"x,\n\"y\"\u00001"}"#,
        r#"line 6: 3 = {"id":"3","a":"\\N"}"#,
    ];
    check("--key {id} --quotes mysql", sample, &expected);
    check("--key {id} --quotes mysql", "id,a\r\n1,\"x\ny\"\r\n", &[r#"line 2: 1 = {"id":"1","a":"x\ny"}"#]);
    for field in [r"\N", r#""C:\\new""#, r#""a \"b\"""#] {
        check("--key {id}", format!("id,a\n1,{field}\n"), &["line 2: a backslash may start"]);
    }
    check("--key {id}", "id,a\n1,C:\\New\n2,C:\\\n", &[r#"line 2: 1 = {"id":"1","a":"C:\\New"}"#, "line 3: 2 = "]);
}

#[test]
fn decimal_mark_is_read_unless_it_is_ambiguous() {
    for (option, field, expected) in [
        ("", "17,25", "17.25"),
        ("", "-1.234,50", "-1234.50"),
        ("", "1,234.5", "1234.5"),
        ("", "1 234", "1234"),
        ("", "0.125", "0.125"),
        ("", "-.500", "-0.500"),
        ("--decimal comma", "1.234", "1234"),
        ("--decimal point", "1.234", "1.234"),
    ] {
        let expected = format!(r#"line 2: 1 = {{"id":"1","n":{expected}}}"#);
        check(&format!("--key {{id}} --numbers n {option}"), format!("id;n\n1;{field}"), &[&expected]);
    }
    let ambiguous = |text| format!(r#"line 3: the field "n" is "{text}", which is ambiguous"#);
    check("--key {id} --numbers n", "id;n\n1;17,25\n2;1.234", &["line 2: 1 = ", r#"line 3: 2 = {"id":"2","n":1234}"#]);
    check("--key {id} --numbers n", "id,n\n1,1.23\n2,\"17,25\"", &["line 2: 1 = ", &ambiguous("17,25")]);
    check("--key {id} --numbers n", "id,n\n1,1\n2,\"1,234\"", &["line 2: 1 = ", &ambiguous("1,234")]);
    for input in ["id,n\n1,987\n2,1.234", "id\tn\n1\t987\n2\t1.234"] {
        check("--key {id} --numbers n", input, &["line 2: 1 = ", &ambiguous("1.234")]);
    }
}

#[test]
fn ambiguous_file_is_refused_before_its_first_record() {
    for (row, problem) in [(&b"2,\\N"[..], "a backslash may start"), (b"2,\xe9", "the text is not UTF-8")] {
        check_file("", [b"id,a\n1,a\n", row].concat(), &[&format!("nothing was written: line 3: {problem}")]);
    }
}

#[test]
fn slash_is_refused_in_a_field_that_other_segments_follow() {
    let refused = r#"line 2: the field "name" contains a slash"#;
    check("--key user/{name}/{id}", "name,id\nAC/DC,1\nAC,a/b", &[refused, "line 3: user/AC/a/b = "]);
    check("--key user/{name}/{id}", "\n{\"name\":\"AC/DC\",\"id\":1}", &[refused]);
}

#[test]
fn arrays_and_indented_objects_yield_their_outer_objects() {
    let first = "{\n  \"id\": 1,\n  \"orders\": [\n{ \"id\": 2, \"note\": \"a, \\\"b]\" }\n  ]\n}";
    let expected = [r#"line 1: 1 = {"id":1,"orders":[{"id":2,"note":"a, \"b]"}]} "#, r#"line 7: 3 = {"id":3} "#];
    for input in [
        format!("[{first},\n{{ \"id\": 3 }}]"),
        format!("{first}\n{{\"id\":3}}"),
        format!("[{first}]\n[{{\"id\":3}},]"),
    ] {
        for line_break in ["\n", "\r\n", "\r"] {
            check("--key {id}", input.replace('\n', line_break), &expected);
        }
    }
    check("--key {id}", "[\n]", &[]);
}

#[test]
fn malformed_json_yields_no_nested_object() {
    check("--key {id}", "[{\"id\":1,\n\"a\": x},\n{\"id\":2}]", &["line 1: invalid JSON: expected value at line 2"]);
    check("--key {id}", "[{\"id\":1},\n{\"id\":2", &["line 2: invalid JSON: the input ends within the array"]);
    let expected = ["line 1: invalid JSON", "line 2: invalid JSON", "line 3: invalid JSON", "line 4: 3 = "];
    check("--key {id}", "{\"id\": \"1, \"a\": [\n  {\"id\":2}\n]}\n{\"id\":3}", &expected);
    check(
        "--key {id}",
        "{\"id\":1,\n{\"id\":2}\n[INFO]\n{\"id\":3}",
        &[expected[0], "line 2: 2 = ", expected[2], expected[3]],
    );
}

#[test]
fn second_header_is_not_taken_for_data() {
    for input in [
        "id,name\n1,Ada\nname,id\nBo,2\n",
        "id,name\n1,Ada\n\u{feff}Name,ID,age\nBo,2,17\n",
        "Sorted by,ID\n\nid,name\n1,Ada\n",
        "Sorted by,id\n,\nid,name\n1,Ada\n",
        "Sorted by,ID\nOwner,Bo\nid,name\n1,Ada\n",
    ] {
        check("--key {id}", input, &["line 3: the row looks like another header than that on line 1"]);
    }
    let expected = ["line 2: 1 = ", "line 3: the row repeats the header", "line 4: 2 = "];
    check("--key {id}", "id,name\n1,Ada\nID,Name\n2,Bo\n", &expected);
}

#[test]
fn data_can_contain_the_name_of_the_key_column() {
    check("--key {id}", "id,state\nboise,ID\nid,ID\n", &["line 2: boise = ", "line 3: id = "]);
    check("--key {id}", "ID,language\n\n1,id\n", &["line 3: 1 = "]);
}

#[test]
fn data_is_not_taken_for_a_header_below_a_title() {
    for input in ["code,name\nDE,Germany\nID,Indonesia\nIN,India", ";name\n\nid;Indonesian\nfr;French", "code\nID\nIN"]
    {
        check("--key {id}", input, &[r#"line 1: the CSV header has no column "id""#]);
    }
}

#[test]
fn only_a_last_row_with_the_sums_is_reported_as_totals() {
    for (last, options, expected) in [
        ("Total general;$3,30", "", "line 4: the row looks like the totals"),
        ("合計;3.3\n;\n", "", "line 4: the row looks like the totals"),
        ("Total;3.3", "--allow-totals", "line 4: Total = "),
        ("total;88", "", "line 4: total = "),
        ("A7;3.3", "", "line 4: A7 = "),
    ] {
        check_file(options, format!("id;a\n1;1,1\n2;2.2\n{last}"), &["line 2: 1 = ", "line 3: 2 = ", expected]);
    }
    check_file("--numbers a", "id,a\n1,1\n2,2\nXL,3\n4,5", &["line 2", "line 3", "line 4: XL = ", "line 5"]);
    check_file("--numbers a", "id,a\na,1\nb,2\nc,3", &["line 2", "line 3", "line 4: c = "]);
}

#[test]
fn header_of_a_joined_file_is_skipped_unless_it_could_be_data() {
    for file in ["id,name\n", "\u{feff}id,name\r\n", "\u{feff}\"id\",\"name\"\n"] {
        check("--key {id}", format!("{file}1,Ada\n{file}2,Bo\n"), &["line 2: 1 = ", "line 4: 2 = "]);
    }
    check("--key {id}", "id\nde\nid\n", &["line 2: de = ", "line 3: the row repeats the header"]);
}

#[test]
fn backslash_at_the_end_of_a_field_is_kept_unless_it_can_be_an_escape() {
    let folder = r#"line 2: 1 = {"id":"1","a":"D:\\""#;
    for delimiter in [",", "\t", "|"] {
        let check = |input: &str, expected: &[&str]| check("--key {id}", input.replace(',', delimiter), expected);
        check("id,a\n1,D:\\\n\n", &[folder]);
        check("id,a\r\n1,D:\\\r\n2,E:\\\r\n3,x", &[folder, "line 3: 2 = ", "line 4: 3 = "]);
        check("id,a,b\n1,D:\\,x\n2,\\\\,y", &[folder, "line 3: 2 = "]);
    }
    check("--key {id}", "id,a\n1,\"D:\\\"\n", &[folder]);
    for rest in ["\nb", "\nb\\,c", "\n\n2,b", ",b"] {
        check_file("", format!("id,a\n1,a\\{rest}\n"), &["nothing was written: line 2: a backslash may start"]);
    }
    check("--key {id}", "id\ta\n1\ta\\\nb\n", &["line 2: a backslash may start"]);
}

#[test]
fn wrappers_of_consul_and_etcd_are_refused_with_their_conversion() {
    let pair = r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"Yg=="}"#;
    for (input, source) in [
        (r#"[{"key": "app/port", "flags": 0, "value": "ODA4MA=="}]"#, "Consul"),
        (r#"[{"LockIndex":0,"Key":"app/","Flags":0,"Value":null}]"#, "Consul"),
        (&format!(r#"{{"header":{{"revision":2}},"kvs":[{pair}],"count":1}}"#), "etcd"),
        (pair, "etcd"),
    ] {
        for arguments in ["", "--key {key}"] {
            check(arguments, input, &[&format!("line 1: the record is from {source}")]);
        }
    }
    check("--key {key}", r#"{"key":"a","flags":0,"value":"on"}"#, &["line 1: a = {"]);
}

#[test]
fn late_decimal_comma_refuses_a_file_with_tabs() {
    let english = "id\tn\n1\t1.23\n2\t950\n";
    check("--key {id} --numbers n", english, &[r#"line 2: 1 = {"id":"1","n":1.23}"#, "line 3: 2 = "]);
    let german = Vec::from_iter(format!("\u{feff}{english}3\t2,5\n").encode_utf16().flat_map(u16::to_le_bytes));
    check_file("--numbers n", german, &[r#"nothing was written: line 4: the field "n" is "2,5", which is ambiguous"#]);
}

#[test]
fn spaces_around_a_key_field_are_removed_only_from_a_spreadsheet() {
    check("--key u/{id}", "id,a\n7 ,b \n", &[r#"line 2: u/7 = {"id":"7","a":"b "}"#]);
    check("--key u/{id} --quotes csv", "id,a\n7 ,\n", &[r#"line 2: u/7 = {"id":"7","a":""}"#]);
    check("--key u/{id} --quotes postgres", "id,a\n7 ,b\n", &[r#"line 2: u/7  = {"id":"7 ","a":"b"}"#]);
}

#[test]
fn malformed_json_names_all_lines_that_it_takes() {
    for line_break in ["\n", "\r\n", "\r"] {
        let input = "{\"id\":1,\"a\":\n{\"id\":2}\n{\"id\":3}\n".replace('\n', line_break);
        let mut records = JsonRecords::new(input.as_bytes(), "{id}".parse().ok(), 100);
        let error = describe(records.read().unwrap().unwrap());
        assert!(error.ends_with("; lines 1 to 2 were skipped"), "{error}");
        assert!(describe(records.read().unwrap().unwrap()).starts_with("line 3: 3 = "));
    }
}
