//! Opens the input and determines its format.

use super::dialect::{Ambiguous, Dialect, Quotes, Signs};
use super::directory::{Directory, PATH_FIELD};
use super::duplicates::unique;
use super::header::{Header, MAX_TITLE_ROWS};
use super::json::JsonRecords;
use super::json_values::MAX_VALUE_BYTES;
use super::record::{Location, Record, RecordError, Records};
use super::signatures::{self, Unsupported};
use super::table::{TableArgs, TableRecords, rows_of};
use super::template::KeyTemplate;
use crate::process::paths::with_path;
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
    /// Meaning of quotes and backslashes [default: like postgres, unless the input shows otherwise]
    #[arg(long)]
    quotes: Option<Quotes>,
    #[command(flatten)]
    table: TableArgs,
    /// Keep the last of the records that have the same key, instead of failing
    #[arg(long)]
    allow_duplicates: bool,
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
    pub(crate) fn open(&self) -> Result<Records<'static>, OpenError> {
        let named = |error| with_path(&self.file, &error);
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

    /// Checks a table before it is imported, if it can be read again. A late row can show how to read the earlier ones, so
    /// the check is repeated until it finds nothing new.
    fn open_file(&self, mut file: File) -> Result<Records<'static>, OpenError> {
        let mut signs = Signs::default();
        while file.metadata()?.is_file() {
            let position = file.stream_position()?;
            let text = Text::open(Box::new(file.try_clone()?), self.encoding)?;
            let mut table = if self.is_table(&text) { self.open_table(text, signs.clone())? } else { None };
            let checked = table.as_mut().map_or(Ok(()), |table| self.check_table(table));
            file.seek(SeekFrom::Start(position))?;
            let Some(table) = table.filter(|table| table.signs != signs) else {
                checked.map_err(OpenError::Checked)?;
                break;
            };
            signs = table.signs;
        }
        self.open_stream(Box::new(file), signs)
    }

    /// Fails if the table cannot be read to its end, or needs another option, without which other rows can be misread too.
    fn check_table(&self, table: &mut TableRecords) -> Result<(), String> {
        let mut checked = Ok(());
        for record in self.records(|| table.read()) {
            // A later row may settle what is ambiguous, so only other problems end the check.
            let (problem, is_ambiguous) = match record {
                Ok((location, Record::Invalid(error))) if error.needs_option() => {
                    (format!("{location}: {error}"), matches!(error, RecordError::AmbiguousDecimal { .. }))
                }
                Ok(_) => continue,
                Err(error) => (error.to_string(), error.downcast::<Ambiguous>().is_ok()),
            };
            checked = checked.and(Err(problem));
            if !is_ambiguous {
                break;
            }
        }
        checked
    }

    pub(super) fn open_stream(&self, input: Box<dyn Read + Send>, signs: Signs) -> Result<Records<'static>, OpenError> {
        let text = Text::open(input, self.encoding)?;
        if self.is_table(&text) {
            let mut table = self.open_table(text, signs)?;
            return Ok(self.records(move || table.as_mut().map_or(Ok(None), TableRecords::read)));
        }
        if self.has_csv_options() {
            return Err(OpenError::NotCsv);
        }
        let mut records = JsonRecords::new(text.into_reader(), self.key.clone(), MAX_VALUE_BYTES);
        Ok(self.records(move || records.read()))
    }

    fn records<'a>(&self, mut read: impl FnMut() -> io::Result<Option<(Location, Record)>> + Send + 'a) -> Records<'a> {
        let records = Box::new(iter::from_fn(move || read().transpose()));
        if self.allow_duplicates { records } else { unique(records) }
    }

    fn open_table(&self, mut text: Text, signs: Signs) -> Result<Option<TableRecords>, OpenError> {
        let template = self.key.clone().ok_or(OpenError::MissingTemplate)?;
        let dialect = self.dialect(self.find_delimiter(&mut text, &template)?);
        Ok(TableRecords::new(text.into_reader(), dialect, template, self.table.clone(), signs)?)
    }

    fn is_table(&self, text: &Text) -> bool {
        let starts_like_json = matches!(text.start.trim_ascii_start(), [b'{' | b'[', ..]);
        match (self.format, self.extension().as_str()) {
            (Some(format), _) => matches!(format, Format::Csv),
            // An export can have any file name.
            (None, "csv" | "tsv") => self.key.is_some() || !starts_like_json,
            (None, "json" | "jsonl" | "ndjson") => false,
            (None, _) => self.key.is_some() && !starts_like_json,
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
                let dialect = self.dialect(delimiter);
                let mut rows = rows_of(Cursor::new(text.start.clone()), dialect, &Signs::default());
                let header = Header::find(rows.as_mut(), dialect, &mut Signs::default(), template).ok()??;
                Some((header.names.len(), delimiter))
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

    fn dialect(&self, delimiter: u8) -> Dialect {
        Dialect { delimiter, quotes: self.quotes, is_named_csv: self.extension() == "csv" }
    }

    /// Returns the extension that precedes any `.gz`.
    fn extension(&self) -> String {
        let name = self.file.to_string_lossy().to_ascii_lowercase();
        let name = Path::new(name.strip_suffix(".gz").unwrap_or(&name));
        name.extension().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn has_csv_options(&self) -> bool {
        self.delimiter.is_some() || self.quotes.is_some() || !self.table.numbers.is_empty()
    }
}

impl Text {
    /// Reads the first line that is not blank. Fails if it shows that the input cannot be imported.
    fn open(input: Box<dyn Read + Send>, encoding: Option<&'static Encoding>) -> Result<Text, OpenError> {
        let mut bytes = Text::with_first_line(input)?;
        if bytes.start.starts_with(&GZIP_MAGIC) {
            bytes = Text::with_first_line(Box::new(MultiGzDecoder::new(bytes.into_reader())))?;
        }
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
