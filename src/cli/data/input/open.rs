//! Opens the input and determines its format.

use super::csv::Quotes;
use super::directory::{Directory, PATH_FIELD};
use super::duplicates::Duplicates;
use super::header::{Header, MAX_TITLE_ROWS};
use super::json::JsonRecords;
use super::json_values::MAX_VALUE_BYTES;
use super::numbers::{Decimal, Numbers};
use super::record::{Location, Record};
use super::signatures::{self, Unsupported};
use super::table::{TableRecords, Totals, rows_of};
use super::template::KeyTemplate;
use clap::{Args, ValueEnum};
use dunlin_host::text::{Encoding, decoded};
use flate2::read::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, SeekFrom};
use std::iter;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// The first bytes of a file written by `dunlin backup`.
pub(crate) const BACKUP_MAGIC: [u8; 8] = *b"DUNLINBK";

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Maximum number of bytes that are read to determine the format and the delimiter.
const MAX_DETECTION_BYTES: usize = 256 << 10;

/// The delimiters that need no option.
const DELIMITERS: [u8; 4] = *b",;\t|";

/// The records in input order. An error means that the rest of the input cannot be read.
pub(crate) type Records = Box<dyn Iterator<Item = io::Result<(Location, Record)>> + Send>;

/// The options that describe the input.
#[derive(Debug, Clone, Args)]
pub(crate) struct InputArgs {
    /// File or directory to import, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Store each JSON object or CSV row under a key made from its fields, e.g. 'user/{id}'. For a directory: 'site/{path}'
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<KeyTemplate>,
    /// Format of the input [default: from the file name, or else the first character]
    #[arg(long)]
    format: Option<Format>,
    /// Character encoding, e.g. windows-1252 or shift_jis [default: UTF-8, or what a byte-order mark says]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,
    /// Character between CSV fields, or "tab" [default: the comma, semicolon, tab or | of the header]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// Meaning of quotes and backslashes [default: like csv, but an empty field or another ambiguous row is an error]
    #[arg(long)]
    quotes: Option<Quotes>,
    /// CSV columns to store as JSON numbers instead of strings
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',')]
    numbers: Vec<String>,
    /// Decimal mark of those columns [default: either, but an ambiguous number such as 1,234 or 1.234 is an error]
    #[arg(long, requires = "numbers")]
    decimal: Option<Decimal>,
    /// Keep the last of the records that have the same key, instead of failing
    #[arg(long)]
    allow_duplicates: bool,
    /// Store a CSV row that looks like the totals of its table, instead of failing
    #[arg(long)]
    allow_totals: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    /// JSON lines, an array of objects, or indented objects
    #[value(alias = "json")]
    Jsonl,
    /// A table with a header row
    Csv,
}

/// Input of which the first lines have been read.
struct Text {
    start: Vec<u8>,
    rest: BufReader<Box<dyn Read + Send>>,
}

/// Why nothing can be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("{0}: {1}")]
    Path(PathBuf, io::Error),
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("nothing was written: {0}")]
    Checked(String),
    #[error("CSV needs a key template with the name of a column, such as --key 'user/{{id}}'")]
    MissingTemplate,
    #[error("--delimiter, --quotes and --numbers apply only to CSV, not to JSON; see --key and --format")]
    NotCsv,
    #[error("--format, --encoding and the CSV options do not apply to a directory, whose files are stored unchanged")]
    DirectoryOptions,
    #[error("the key template of a directory can use only {{path}}, as in --key 'site/{{path}}'")]
    DirectoryTemplate,
}

impl InputArgs {
    /// Opens the input. Blocks until its first line has arrived.
    pub(crate) fn open(&self) -> Result<Records, OpenError> {
        let named = |error| OpenError::Path(self.file.clone(), error);
        if self.file.as_os_str() == "-" {
            return self.open_file(io::stdin().as_fd().try_clone_to_owned()?.into());
        }
        if !self.file.is_dir() {
            return self.open_file(File::open(&self.file).map_err(named)?);
        }
        if self.format.is_some() || self.encoding.is_some() || self.has_csv_options() {
            return Err(OpenError::DirectoryOptions);
        }
        if let Some(template) = &self.key
            && template.fields().any(|name| name != PATH_FIELD)
        {
            return Err(OpenError::DirectoryTemplate);
        }
        Ok(Box::new(Directory::open(&self.file, self.key.clone()).map_err(named)?.map(Ok)))
    }

    /// Reads a table twice if it can, because a late row can show that the earlier ones would be misread.
    fn open_file(&self, mut file: File) -> Result<Records, OpenError> {
        if file.metadata()?.is_file() {
            let position = file.stream_position()?;
            let text = Text::open(Box::new(file.try_clone()?), self.encoding)?;
            if matches!(self.format_of(&text.start), Format::Csv) {
                check_table(self.records(text)?)?;
            }
            file.seek(SeekFrom::Start(position))?;
        }
        self.open_stream(Box::new(file))
    }

    pub(super) fn open_stream(&self, input: Box<dyn Read + Send>) -> Result<Records, OpenError> {
        self.records(Text::open(input, self.encoding)?)
    }

    fn records(&self, text: Text) -> Result<Records, OpenError> {
        let records = self.parse(text)?;
        if self.allow_duplicates {
            return Ok(records);
        }
        let mut duplicates = Duplicates::default();
        Ok(Box::new(records.map(move |record| duplicates.check(record?))))
    }

    fn parse(&self, mut text: Text) -> Result<Records, OpenError> {
        match self.format_of(&text.start) {
            Format::Jsonl if self.has_csv_options() => Err(OpenError::NotCsv),
            Format::Jsonl => {
                let mut records = JsonRecords::new(text.into_reader(), self.key.clone(), MAX_VALUE_BYTES);
                Ok(Box::new(iter::from_fn(move || records.read().transpose())))
            }
            Format::Csv => {
                let template = self.key.clone().ok_or(OpenError::MissingTemplate)?;
                let delimiter = self.find_delimiter(&mut text, &template)?;
                let quotes = self.quotes_for(delimiter);
                let rows = rows_of(text.into_reader(), delimiter, quotes);
                let numbers = Numbers::new(self.decimal);
                let totals = if self.allow_totals { Totals::Store } else { Totals::Refuse };
                let Some(mut records) = TableRecords::new(rows, quotes, template, &self.numbers, numbers, totals)?
                else {
                    return Ok(Box::new(iter::empty()));
                };
                Ok(Box::new(iter::from_fn(move || records.read().transpose())))
            }
        }
    }

    fn format_of(&self, start: &[u8]) -> Format {
        if let Some(format) = self.format {
            return format;
        }
        let starts_like_json = matches!(start.trim_ascii_start(), [b'{' | b'[', ..]);
        match self.extension().as_str() {
            // An export can have any file name.
            _ if self.key.is_none() && starts_like_json => Format::Jsonl,
            "csv" | "tsv" => Format::Csv,
            "json" | "jsonl" | "ndjson" => Format::Jsonl,
            _ if self.key.is_none() || starts_like_json => Format::Jsonl,
            _ => Format::Csv,
        }
    }

    /// Reads lines until one is the header, and returns the delimiter that gives it the most columns.
    fn find_delimiter(&self, text: &mut Text, template: &KeyTemplate) -> io::Result<u8> {
        if let Some(delimiter) = self.delimiter {
            return Ok(delimiter);
        }
        let usual = if self.quotes == Some(Quotes::Text) || self.extension() == "tsv" { b'\t' } else { b',' };
        // Of equal candidates, the last one wins.
        let candidates = || DELIMITERS.into_iter().chain([usual]);
        for _ in 0..=MAX_TITLE_ROWS {
            let width = |delimiter: u8| {
                let quotes = self.quotes_for(delimiter);
                let mut rows = rows_of(Cursor::new(text.start.clone()), delimiter, quotes);
                Some((Header::find(rows.as_mut(), quotes, template).ok()??.names.len(), delimiter))
            };
            if let Some((_, delimiter)) = candidates().filter_map(width).max_by_key(|(width, _)| *width) {
                return Ok(delimiter);
            }
            if !text.read_line()? {
                break;
            }
        }
        let count = |delimiter: &u8| text.start.iter().filter(|byte| *byte == delimiter).count();
        Ok(candidates().max_by_key(count).unwrap_or(usual))
    }

    fn quotes_for(&self, delimiter: u8) -> Quotes {
        match (self.quotes, delimiter, self.extension() == "csv") {
            (Some(quotes), ..) => quotes,
            (None, b'\t', false) => Quotes::Unknown,
            (None, b'\t', true) => Quotes::AssumedCsv,
            (None, b',', _) | (None, _, true) => Quotes::DefaultCsv,
            (None, _, false) => Quotes::AssumedCsv,
        }
    }

    /// Returns the extension that precedes any `.gz`.
    fn extension(&self) -> String {
        let name = self.file.to_string_lossy().to_ascii_lowercase();
        let name = Path::new(name.strip_suffix(".gz").unwrap_or(&name));
        name.extension().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn has_csv_options(&self) -> bool {
        self.delimiter.is_some() || self.quotes.is_some() || !self.numbers.is_empty()
    }
}

impl Text {
    /// Reads the first line that is not blank. Fails if it shows that the input cannot be imported.
    fn open(mut input: Box<dyn Read + Send>, encoding: Option<&'static Encoding>) -> Result<Text, OpenError> {
        let mut magic = Vec::new();
        input.by_ref().take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let is_gzip = magic == GZIP_MAGIC;
        let input = Cursor::new(magic).chain(input);
        let input: Box<dyn Read + Send> = if is_gzip { Box::new(MultiGzDecoder::new(input)) } else { Box::new(input) };
        let bytes = Text::with_first_line(input)?;
        signatures::check_bytes(&bytes.start)?;
        let text = Text::with_first_line(Box::new(decoded(bytes.into_reader(), encoding)))?;
        signatures::check_text(&text.start)?;
        Ok(text)
    }

    fn with_first_line(input: Box<dyn Read + Send>) -> io::Result<Text> {
        let mut text = Text { start: Vec::new(), rest: BufReader::new(input) };
        text.read_line()?;
        Ok(text)
    }

    fn into_reader(self) -> impl BufRead + Send {
        Cursor::new(self.start).chain(self.rest)
    }

    /// Extends `start` to the end of the next line that is not blank. Returns false if nothing was left to add.
    fn read_line(&mut self) -> io::Result<bool> {
        let length = self.start.len();
        let mut is_blank = true;
        for byte in self.rest.by_ref().bytes().take(MAX_DETECTION_BYTES - length) {
            let byte = byte?;
            self.start.push(byte);
            if !is_blank && matches!(byte, b'\n' | b'\r') {
                break;
            }
            is_blank &= byte.is_ascii_whitespace();
        }
        Ok(self.start.len() > length)
    }
}

/// Fails if the table cannot be read to its end, or needs another option.
fn check_table(records: Records) -> Result<(), OpenError> {
    for record in records {
        match record {
            Ok((location, Record::Invalid(error))) if error.needs_option() => {
                return Err(OpenError::Checked(format!("{location}: {error}")));
            }
            Ok(_) => {}
            Err(error) => return Err(OpenError::Checked(error.to_string())),
        }
    }
    Ok(())
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("expected the name of an encoding, such as windows-1252, iso-8859-2, shift_jis, gbk or utf-16le")
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !matches!(byte, b'"' | b'\r' | b'\n') => Ok(*byte),
        _ => Err("expected \"tab\", or one ASCII character other than a quote or a line break"),
    }
}
