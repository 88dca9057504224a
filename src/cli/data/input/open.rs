//! Opens the input and determines its format.

use super::csv::{CsvRecords, Quotes};
use super::directory::{Directory, PATH_FIELD};
use super::json::{JsonLines, MAX_LINE_BYTES};
use super::record::{Location, Record};
use super::template::KeyTemplate;
use clap::{Args, ValueEnum};
use dunlin_model::filter::without_byte_order_mark;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::iter;
use std::path::PathBuf;

/// The first bytes of a file written by `dunlin backup`.
pub(crate) const BACKUP_MAGIC: [u8; 8] = *b"DUNLINBK";

/// The first bytes of the output of `pg_dump`, `mysqldump`, `mariadb-dump` and the `.dump` command of SQLite.
const SQL_DUMP_STARTS: [&str; 7] = ["--\n", "--\r\n", "PGDMP", "-- MySQL dump", "-- MariaDB dump", "/*M!", "PRAGMA "];

/// Maximum number of bytes that are read to determine the format.
const MAX_DETECTION_BYTES: u64 = 4096;

/// The records in input order. An error means that the rest of the input cannot be read.
pub(crate) type Records = Box<dyn Iterator<Item = io::Result<(Location, Record)>> + Send>;

/// The options that describe the input.
#[derive(Debug, Clone, Args)]
pub(crate) struct InputArgs {
    /// File or directory to import, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Store each JSON line or CSV row under a key made from its fields, e.g. 'user/{id}'. For a directory: 'site/{path}'
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<KeyTemplate>,
    /// Format of the input [default: from the file name, or else the first character]
    #[arg(long)]
    format: Option<Format>,
    /// Character between CSV fields, or "tab" [default: a comma, or a tab for a .tsv file or a database dump]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// Meaning of quotes and backslashes [default: csv for commas; with other delimiters, an ambiguous row is an error]
    #[arg(long)]
    quotes: Option<Quotes>,
    /// CSV columns to store as JSON numbers instead of strings
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',')]
    numbers: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Jsonl,
    Csv,
}

/// Why nothing can be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("{0}: {1}")]
    Path(PathBuf, io::Error),
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the input is a cluster backup, not an export; use `dunlin restore`")]
    Backup,
    #[error("the input is UTF-16; convert it with `iconv -f UTF-16 -t UTF-8`")]
    Utf16,
    #[error("the input is compressed; decompress it first")]
    Compressed,
    #[error(
        "the input is an SQL dump; export one table with a header row, for example with \
         psql -c 'COPY users TO STDOUT WITH (HEADER)', and import that with --quotes text"
    )]
    SqlDump,
    #[error("CSV needs a key template with the name of a column, such as --key 'user/{{id}}'")]
    MissingTemplate,
    #[error("--delimiter, --quotes and --numbers apply only to CSV, not to JSON lines; see --key and --format")]
    NotCsv,
    #[error("--format and the CSV options do not apply to a directory, whose files are stored unchanged")]
    DirectoryOptions,
    #[error("the key template of a directory can use only {{path}}, as in --key 'site/{{path}}'")]
    DirectoryTemplate,
}

impl InputArgs {
    /// Opens the input. Blocks until its first line has arrived.
    pub(crate) fn open(&self) -> Result<Records, OpenError> {
        let named = |error| OpenError::Path(self.file.clone(), error);
        if self.file.as_os_str() == "-" {
            return self.open_stream(Box::new(io::stdin()));
        }
        if !self.file.is_dir() {
            return self.open_stream(Box::new(File::open(&self.file).map_err(named)?));
        }
        if self.format.is_some() || self.has_csv_options() {
            return Err(OpenError::DirectoryOptions);
        }
        if let Some(template) = &self.key
            && template.fields().any(|name| name != PATH_FIELD)
        {
            return Err(OpenError::DirectoryTemplate);
        }
        Ok(Box::new(Directory::open(&self.file, self.key.clone()).map_err(named)?.map(Ok)))
    }

    pub(super) fn open_stream(&self, input: Box<dyn Read + Send>) -> Result<Records, OpenError> {
        let mut input = BufReader::new(input);
        let start = read_start(&mut input)?;
        let format = self.format_of(&start)?;
        let delimiter = self.delimiter_of(&start);
        let input = Cursor::new(start).chain(input);
        match format {
            Format::Jsonl if self.has_csv_options() => Err(OpenError::NotCsv),
            Format::Jsonl => {
                let mut lines = JsonLines::new(input, self.key.clone(), MAX_LINE_BYTES);
                Ok(Box::new(iter::from_fn(move || lines.read().transpose())))
            }
            Format::Csv => {
                let template = self.key.clone().ok_or(OpenError::MissingTemplate)?;
                let quotes = self.quotes_for(delimiter);
                let mut rows = CsvRecords::new(input, delimiter, quotes, template, self.numbers.clone())?;
                Ok(Box::new(iter::from_fn(move || rows.read().transpose())))
            }
        }
    }

    fn format_of(&self, start: &[u8]) -> Result<Format, OpenError> {
        match start {
            _ if start.starts_with(&BACKUP_MAGIC) => return Err(OpenError::Backup),
            _ if is_sql_dump(start) => return Err(OpenError::SqlDump),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if start.contains(&0) => return Err(OpenError::Utf16),
            // gzip, Zstandard and ZIP
            [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [b'P', b'K', 3, 4, ..] => {
                return Err(OpenError::Compressed);
            }
            _ => {}
        }
        if let Some(format) = self.format {
            return Ok(format);
        }
        let starts_like_json = matches!(start.trim_ascii_start(), [b'{' | b'[', ..]);
        Ok(match self.extension().as_str() {
            // An export can have any file name.
            _ if self.key.is_none() && starts_like_json => Format::Jsonl,
            "csv" | "tsv" => Format::Csv,
            "json" | "jsonl" | "ndjson" => Format::Jsonl,
            _ if self.key.is_none() || starts_like_json => Format::Jsonl,
            _ => Format::Csv,
        })
    }

    fn delimiter_of(&self, header: &[u8]) -> u8 {
        let is_dump_with_tabs =
            self.quotes == Some(Quotes::Text) && (header.contains(&b'\t') || !header.contains(&b','));
        self.delimiter.unwrap_or(if is_dump_with_tabs || self.extension() == "tsv" { b'\t' } else { b',' })
    }

    fn quotes_for(&self, delimiter: u8) -> Quotes {
        match self.quotes {
            Some(quotes) => quotes,
            None if delimiter == b'\t' => Quotes::Unknown,
            None if delimiter == b',' || self.extension() == "csv" => Quotes::DefaultCsv,
            None => Quotes::AssumedCsv,
        }
    }

    fn extension(&self) -> String {
        self.file.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
    }

    fn has_csv_options(&self) -> bool {
        self.delimiter.is_some() || self.quotes.is_some() || !self.numbers.is_empty()
    }
}

fn is_sql_dump(start: &[u8]) -> bool {
    start.trim_ascii_end().ends_with(b" FROM stdin;")
        || SQL_DUMP_STARTS.iter().any(|known| start.starts_with(known.as_bytes()))
}

/// Reads to the end of the first line that is not blank, and removes a byte-order mark.
fn read_start(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut input = input.take(MAX_DETECTION_BYTES);
    let mut start = Vec::new();
    while without_byte_order_mark(&start).trim_ascii().is_empty() {
        if input.read_until(b'\n', &mut start)? == 0 {
            break;
        }
    }
    Ok(without_byte_order_mark(&start).to_vec())
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !matches!(byte, b'"' | b'\r' | b'\n') => Ok(*byte),
        _ => Err("expected \"tab\", or one ASCII character other than a quote or a line break"),
    }
}
