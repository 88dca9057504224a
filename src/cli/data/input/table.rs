//! Converts each row of CSV or of a database dump into a JSON object.

use super::csv::CsvRows;
use super::dialect::{Dialect, Quotes, Signs};
use super::dump::DumpRows;
use super::header::{Header, Likeness};
use super::numbers::{self, Decimal, amount, json_number};
use super::record::{JSON, Location, NewValue, Record, RecordError};
use super::row::{Row, Rows};
use super::template::KeyTemplate;
use crate::process::escape;
use dunlin_model::filter::JsonText;
use std::io::{self, BufRead};

const STRING_NUMBERS: &str = "numbers were stored as strings; to compare or sort them, import again and add";

/// The label of a row of totals has one of these words in any letter case, as `Grand Total` does.
const TOTAL_WORDS: &str = "total totals totale totales subtotal sum suma summa summe gesamt gesamtsumme gesamtergebnis";

/// The relative error of a sum of floating-point numbers.
const SUM_TOLERANCE: f64 = 1e-9;

/// The options for the values of a table.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct TableArgs {
    /// CSV columns to store as JSON numbers instead of strings
    #[arg(long, value_name = "COLUMN,...")]
    pub(super) numbers: Vec<String>,
    /// Decimal mark of those columns [default: the one that the numbers of each column show]
    #[arg(long, requires = "numbers")]
    decimal: Option<Decimal>,
    /// Store a last CSV row that has the totals of its table, instead of failing
    #[arg(long)]
    allow_totals: bool,
}

/// A reader of the rows after the header.
pub(super) struct TableRecords {
    rows: Box<dyn Rows>,
    dialect: Dialect,
    pub(super) signs: Signs,
    /// The next row, if it has been read ahead.
    next: Option<Row>,
    data_rows: usize,
    columns: Vec<Column>,
    template: KeyTemplate,
    args: TableArgs,
    header: Header,
}

struct Column {
    name: String,
    /// The name as a JSON string.
    quoted_name: JsonText,
    is_key: bool,
    is_number: bool,
    sum: f64,
    /// Whether all strings that are not empty have been JSON numbers, or `None` before the first.
    looks_numeric: Option<bool>,
}

pub(super) fn rows_of(input: impl BufRead + Send + 'static, dialect: Dialect, signs: &Signs) -> Box<dyn Rows> {
    if dialect.is_dump() {
        return Box::new(DumpRows::new(input, dialect));
    }
    Box::new(CsvRows::new(input, dialect, signs))
}

impl TableRecords {
    /// Reads the header, or returns `None` if the input has no text. Fails if the header repeats a name, or lacks a column
    /// of `template` or `args`.
    pub(super) fn new(
        input: impl BufRead + Send + 'static,
        dialect: Dialect,
        template: KeyTemplate,
        args: TableArgs,
        mut signs: Signs,
    ) -> io::Result<Option<Self>> {
        let mut rows = rows_of(input, dialect, &signs);
        let Some(header) = Header::find(rows.as_mut(), dialect, &mut signs, &template)? else {
            return Ok(None);
        };
        header.check_unique()?;
        let keys = template.fields().map(|name| header.position(name)).collect::<io::Result<Vec<_>>>()?;
        // An argument that names a column is not a list, even if it has commas.
        let max_names = |list: &str| if header.position(list).is_ok() { 1 } else { usize::MAX };
        let names = args.numbers.iter().flat_map(|list| list.splitn(max_names(list), ','));
        let numbers = names.map(|name| header.position(name)).collect::<io::Result<Vec<_>>>()?;
        let columns = Vec::from_iter(header.names.iter().enumerate().map(|(position, name)| Column {
            name: name.clone(),
            quoted_name: name.as_str().into(),
            is_key: keys.contains(&position),
            is_number: numbers.contains(&position),
            sum: 0.0,
            looks_numeric: None,
        }));
        Ok(Some(Self { rows, dialect, signs, next: None, data_rows: 0, columns, template, args, header }))
    }

    /// Reads the next row that has text. Fails if the row exceeds the limits, or shows that earlier ones may be misread.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        while let Some(row) = self.read_row()? {
            let location = Location::Line(row.first_line);
            let record = match (self.header.compare(&row, self.data_rows, &self.template)?, row.fields) {
                (Likeness::Copy, _) => continue,
                (Likeness::Doubtful, _) => Err(RecordError::RepeatedHeader),
                (Likeness::Data, Ok(fields)) if self.is_row_count(&fields) && self.has_ended()? => continue,
                (Likeness::Data, Ok(fields)) if self.add_to_sums(&fields) && self.has_ended()? => {
                    Err(RecordError::Totals)
                }
                (Likeness::Data, fields) => fields.and_then(|fields| self.convert(fields)),
            };
            self.data_rows += 1;
            return Ok(Some((location, record.unwrap_or_else(Record::Invalid))));
        }
        Ok(self.take_note().map(|note| (Location::Line(1), Record::Note(note))))
    }

    fn read_row(&mut self) -> io::Result<Option<Row>> {
        let is_dump = self.dialect.is_dump();
        let is_blank = |field: &Option<String>| field.as_ref().map_or(!is_dump, |text| text.trim().is_empty());
        while let Some(row) = self.next.take().map(Ok).or_else(|| self.rows.read(&mut self.signs).transpose()) {
            let row = row?;
            if !row.fields.as_ref().is_ok_and(|fields| fields.iter().all(is_blank)) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn has_ended(&mut self) -> io::Result<bool> {
        self.next = self.read_row()?;
        Ok(self.next.is_none())
    }

    /// Returns whether the row is like the footer of `psql -A`.
    fn is_row_count(&self, fields: &[Option<String>]) -> bool {
        let plural = if self.data_rows == 1 { "" } else { "s" };
        matches!(fields, [Some(text)] if *text == format!("({} row{plural})", self.data_rows))
    }

    /// Returns whether the row has a label as its key, and otherwise only the sums of two or more rows before it.
    fn add_to_sums(&mut self, fields: &[Option<String>]) -> bool {
        let mut has_label = false;
        let mut are_sums = None;
        for (column, field) in self.columns.iter_mut().zip(fields) {
            let text = field.as_deref().unwrap_or_default().trim();
            if column.is_key {
                let is_total = |word: &str| TOTAL_WORDS.split(' ').any(|known| known.eq_ignore_ascii_case(word));
                // In a column of numbers any word is a label, whatever its language.
                has_label |= text.split(|character: char| !character.is_alphanumeric()).any(is_total)
                    || (column.looks_numeric == Some(true) && !text.contains(char::is_numeric));
            } else if !matches!(text, "" | "0") {
                let amount = amount(text);
                are_sums = Some(are_sums != Some(false) && (column.sum - amount).abs() < amount.abs() * SUM_TOLERANCE);
                column.sum += amount;
            }
        }
        has_label && are_sums == Some(true) && self.data_rows > 1 && !self.args.allow_totals
    }

    /// Returns the next of the notes that follow the last row.
    fn take_note(&mut self) -> Option<String> {
        if std::mem::take(&mut self.header.has_title) {
            return Some(format!("line {} is the header, and the lines above it were skipped", self.header.line));
        }
        let mut numeric = Vec::new();
        for column in &mut self.columns {
            let can_be_copied = !column.name.is_empty() && escape::line(&column.name) == column.name;
            if column.looks_numeric.take() == Some(true) && !column.is_key && can_be_copied {
                numeric.push(format!("--numbers={}", shlex::try_quote(&column.name).unwrap_or_default()));
            }
        }
        if numeric.is_empty() { None } else { Some(format!("{STRING_NUMBERS} {}", numeric.join(" "))) }
    }

    fn convert(&mut self, mut fields: Vec<Option<String>>) -> Result<Record, RecordError> {
        // A row may lack the unnamed columns at the end.
        let expected = self.columns.len();
        if fields.len() > expected || self.columns.iter().skip(fields.len()).any(|column| !column.name.is_empty()) {
            return Err(RecordError::FieldCount { found: fields.len(), expected });
        }
        // Nobody sees a stray space in a spreadsheet, or would find its key. The fields of other programs are exact.
        for (column, field) in self.columns.iter().zip(&mut fields) {
            if column.is_key && matches!(self.dialect.quotes, None | Some(Quotes::Csv)) {
                *field = field.as_ref().map(|text| text.trim().to_owned());
            }
        }
        let key = self.template.record_key(|name| match fields.get(self.header.position(name)?) {
            Some(None) if self.dialect.is_dump() => {
                Err(RecordError::field(name, "is null, so it cannot be part of a key"))
            }
            field => Ok(field.cloned().flatten().unwrap_or_default().into_bytes()),
        })?;
        NewValue::from_bytes(key, self.object_of(fields)?.into_bytes(), Some(JSON)).map(Record::New)
    }

    fn object_of(&mut self, fields: Vec<Option<String>>) -> Result<String, RecordError> {
        let mut object = String::from("{");
        let mut has_unnamed = false;
        let marks = &mut self.signs.marks;
        let has_nulls = !matches!(self.dialect.quotes, Some(Quotes::Csv | Quotes::None));
        for (column, field) in self.columns.iter_mut().zip(fields) {
            if column.name.is_empty() {
                if field.as_ref().is_none_or(|text| text.trim().is_empty()) {
                    continue;
                }
                if std::mem::replace(&mut has_unnamed, true) {
                    return Err(RecordError::UnnamedColumns);
                }
            }
            let value = match field {
                Some(text) if column.is_number => numbers::convert(&column.name, &text, self.args.decimal, marks)?,
                None if has_nulls || column.is_number => serde_json::Value::Null.into(),
                field => {
                    let text = field.unwrap_or_default();
                    if !text.is_empty() && column.looks_numeric != Some(false) {
                        column.looks_numeric = Some(json_number(&text).is_some());
                    }
                    text.into()
                }
            };
            let separator = if object.len() > 1 { "," } else { "" };
            object.extend([separator, column.quoted_name.as_str(), ":", value.as_str()]);
        }
        Ok(object + "}")
    }
}
