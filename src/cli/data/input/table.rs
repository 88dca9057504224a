//! Converts each row of CSV or of a database dump into a JSON object.

use super::csv::{CsvRows, Quotes};
use super::dump::{DumpRows, Enclosure};
use super::header::{Header, Likeness};
use super::numbers::{Numbers, json_number};
use super::record::{JSON, Location, NewValue, Record, RecordError};
use super::row::Rows;
use super::template::KeyTemplate;
use super::totals::is_row_of_totals;
use dunlin_model::filter::JsonText;
use std::collections::BTreeMap;
use std::io::{self, BufRead};

const STRING_NUMBERS: &str = "numbers were stored as strings; to compare or sort them, import again and add --numbers";

/// A reader of the rows after the header.
pub(super) struct TableRecords {
    rows: Box<dyn Rows>,
    quotes: Quotes,
    columns: Vec<Column>,
    template: KeyTemplate,
    /// The position of the column of each field of the template.
    key_columns: BTreeMap<String, usize>,
    numbers: Numbers,
    totals: Totals,
    header: Header,
    /// The notes that remain to be returned, once the rows have ended.
    notes: Option<std::vec::IntoIter<String>>,
}

/// What happens to a row that looks like the totals of the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Totals {
    Refuse,
    Store,
}

struct Column {
    name: String,
    /// The name as a JSON string.
    quoted_name: JsonText,
    is_number: bool,
    /// Whether all strings that are not empty have been JSON numbers, or `None` before the first.
    looks_numeric: Option<bool>,
}

pub(super) fn rows_of(input: impl BufRead + Send + 'static, delimiter: u8, quotes: Quotes) -> Box<dyn Rows> {
    match quotes {
        Quotes::Text => Box::new(DumpRows::new(input, delimiter, Enclosure::None)),
        Quotes::Mysql => Box::new(DumpRows::new(input, delimiter, Enclosure::Quotes)),
        _ => Box::new(CsvRows::new(input, delimiter, quotes)),
    }
}

impl TableRecords {
    /// Reads the header, or returns `None` if the input has no text. Fails if the header repeats a name, or lacks a column
    /// of `template` or `number_columns`.
    pub(super) fn new(
        mut rows: Box<dyn Rows>,
        quotes: Quotes,
        template: KeyTemplate,
        number_columns: &[String],
        numbers: Numbers,
        totals: Totals,
    ) -> io::Result<Option<Self>> {
        let Some(header) = Header::find(rows.as_mut(), quotes, &template)? else { return Ok(None) };
        header.check_unique()?;
        let key_columns = template.fields().map(|name| Ok((name.to_owned(), header.position(name)?)));
        let key_columns = key_columns.collect::<io::Result<_>>()?;
        let positions = number_columns.iter().map(|name| header.position(name)).collect::<io::Result<Vec<_>>>()?;
        let columns = header.names.clone().into_iter().enumerate().map(|(position, name)| Column {
            quoted_name: name.as_str().into(),
            name,
            is_number: positions.contains(&position),
            looks_numeric: None,
        });
        Ok(Some(TableRecords {
            rows,
            quotes,
            columns: columns.collect(),
            template,
            key_columns,
            numbers,
            totals,
            header,
            notes: None,
        }))
    }

    /// Reads the next row that has text. Fails if the row exceeds the limits, or shows that earlier ones may be misread.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        while self.notes.is_none() {
            let Some(row) = self.rows.read()? else {
                self.notes = Some(self.final_notes().into_iter());
                break;
            };
            let is_blank = |field: &Option<String>| match field {
                Some(text) => text.trim().is_empty(),
                None => !self.quotes.is_dump(),
            };
            if row.fields.as_ref().is_ok_and(|fields| fields.iter().all(is_blank)) {
                continue;
            }
            let location = Location::Line(row.first_line);
            let record = match self.header.compare(&row, &self.template)? {
                Likeness::Data => row.fields.and_then(|fields| self.convert(fields)).unwrap_or_else(Record::Invalid),
                Likeness::Copy => continue,
                Likeness::Doubtful => Record::Invalid(RecordError::RepeatedHeader),
            };
            return Ok(Some((location, record)));
        }
        Ok(self.notes.as_mut().and_then(Iterator::next).map(|note| (Location::Line(1), Record::Note(note))))
    }

    fn final_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.header.has_title {
            notes.push(format!("line {} is the header, and the lines above it were skipped", self.header.line));
        }
        let mut numeric = Vec::new();
        for (position, Column { name, looks_numeric, .. }) in self.columns.iter().enumerate() {
            if *looks_numeric == Some(true)
                && !name.is_empty()
                && !self.key_columns.values().any(|key| *key == position)
            {
                numeric.push(name.as_str());
            }
        }
        if !numeric.is_empty() {
            notes.push(format!("{STRING_NUMBERS} {:?}", numeric.join(",")));
        }
        notes
    }

    fn convert(&mut self, mut fields: Vec<Option<String>>) -> Result<Record, RecordError> {
        // A row may lack the unnamed columns at the end.
        let expected = self.columns.len();
        if fields.len() > expected || self.columns.iter().skip(fields.len()).any(|column| !column.name.is_empty()) {
            return Err(RecordError::FieldCount { found: fields.len(), expected });
        }
        // Nobody sees a stray space in a spreadsheet, or would find its key. The fields of other programs are exact.
        if self.quotes.is_default() || self.quotes == Quotes::Csv {
            for position in self.key_columns.values() {
                if let Some(Some(text)) = fields.get_mut(*position) {
                    *text = text.trim().to_owned();
                }
            }
        }
        let key = self.template.record_key(|name| {
            match self.key_columns.get(name).and_then(|position| fields.get(*position)) {
                Some(None) if self.quotes.has_nulls() => {
                    Err(RecordError::field(name, "is null, so it cannot be part of a key"))
                }
                Some(field) => Ok(field.clone().unwrap_or_default().into_bytes()),
                None => Err(RecordError::MissingField(name.to_owned())),
            }
        })?;
        let is_label = |&position: &usize| {
            is_row_of_totals(&fields, position, self.columns.get(position).and_then(|column| column.looks_numeric))
        };
        if self.totals == Totals::Refuse && self.key_columns.values().any(is_label) {
            return Err(RecordError::Totals);
        }
        NewValue::from_bytes(key, self.object_of(fields)?.into_bytes(), Some(JSON)).map(Record::New)
    }

    fn object_of(&mut self, fields: Vec<Option<String>>) -> Result<String, RecordError> {
        let mut object = String::from("{");
        let mut has_unnamed = false;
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
                field if column.is_number => self.numbers.convert(&column.name, &field.unwrap_or_default())?,
                None if self.quotes.has_nulls() => serde_json::Value::Null.into(),
                None if self.quotes.is_default() => return Err(RecordError::AmbiguousEmpty(column.name.clone())),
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
