//! Splits a stream of JSON into its values: lines, values that span lines, or the elements of an array.
//!
//! The values are not validated here. `serde_json` cannot continue after an error, nor limit the size of a value.

use std::io::{self, BufRead};

/// Maximum size of a value. The export line of the largest key is far smaller.
pub(super) const MAX_VALUE_BYTES: usize = 64 << 20;

pub(super) struct JsonValue {
    pub(super) first_line: usize,
    pub(super) is_element: bool,
    /// Whether the value starts at the beginning of its line.
    pub(super) is_unindented: bool,
    /// `None` if it exceeds the limit.
    pub(super) text: Option<Vec<u8>>,
}

pub(super) struct JsonValues<R> {
    input: R,
    scanner: Scanner,
}

#[derive(Default)]
struct Scanner {
    max_bytes: usize,
    line_breaks: usize,
    last_byte: Option<u8>,
    array: Array,
    /// The value that has begun.
    value: Option<JsonValue>,
    depth: usize,
    string: Position,
    /// The last byte of the value that is not white space or in a string.
    last_token: u8,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Array {
    #[default]
    MayOpen,
    Open,
    /// The input has objects outside an array, so `[` starts a bad line.
    Never,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Position {
    #[default]
    Outside,
    Inside,
    AfterBackslash,
}

impl<R: BufRead> JsonValues<R> {
    pub(super) fn new(input: R, max_bytes: usize) -> Self {
        JsonValues { input, scanner: Scanner { max_bytes, ..Scanner::default() } }
    }

    /// Reads the next value. One that exceeds the limit is returned at once, and the next call skips its rest.
    pub(super) fn read(&mut self) -> io::Result<Option<JsonValue>> {
        loop {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() && self.scanner.array == Array::Open {
                let line = self.scanner.value.as_ref().map_or(self.scanner.line_breaks + 1, |value| value.first_line);
                return Err(io::Error::other(format!("line {line}: invalid JSON: the input ends within the array")));
            }
            if buffer.is_empty() {
                return Ok(self.scanner.end_value());
            }
            let (consumed, value) = self.scanner.scan(buffer);
            self.input.consume(consumed);
            if value.is_some() {
                return Ok(value);
            }
        }
    }
}

impl Scanner {
    /// Returns the number of bytes that it has consumed, and the value that they complete.
    fn scan(&mut self, bytes: &[u8]) -> (usize, Option<JsonValue>) {
        for (at, &byte) in bytes.iter().enumerate() {
            let starts_line = matches!(self.last_byte, None | Some(b'\n' | b'\r'));
            if starts_line && byte == b'{' && self.is_cut_off() {
                return (at, self.end_value());
            }
            let value =
                if self.value.is_some() || self.begins_value(byte, starts_line) { self.add(byte) } else { None };
            if byte == b'\r' || (byte == b'\n' && self.last_byte != Some(b'\r')) {
                self.line_breaks += 1;
            }
            self.last_byte = Some(byte);
            if value.is_some() {
                return (at + 1, value);
            }
        }
        (bytes.len(), None)
    }

    /// Returns whether a value outside an array has begun, and no object can continue it.
    fn is_cut_off(&self) -> bool {
        let takes_object = matches!(self.last_token, b':' | b'[') || (self.last_token == b',' && self.depth > 1);
        self.value.is_some() && self.array != Array::Open && !takes_object
    }

    /// Handles a byte between values.
    fn begins_value(&mut self, byte: u8, starts_line: bool) -> bool {
        match (self.array, byte) {
            (_, b' ' | b'\t' | b'\r' | b'\n') | (Array::Open, b',') => {}
            (Array::MayOpen, b'[') => self.array = Array::Open,
            (Array::Open, b']') => self.array = Array::MayOpen,
            _ => {
                let is_element = self.array == Array::Open;
                if !is_element && byte == b'{' {
                    self.array = Array::Never;
                }
                let first_line = self.line_breaks + 1;
                self.value =
                    Some(JsonValue { first_line, is_element, is_unindented: starts_line, text: Some(Vec::new()) });
            }
        }
        self.value.is_some()
    }

    /// Handles a byte of a value, and returns the value if that ends it or exceeds the limit.
    fn add(&mut self, byte: u8) -> Option<JsonValue> {
        let is_element = self.array == Array::Open;
        match (self.string, byte) {
            (_, b'\n' | b'\r') if self.string != Position::Outside || (self.depth == 0 && !is_element) => {
                return self.end_value();
            }
            (Position::Inside, b'"') => self.string = Position::Outside,
            (Position::Inside, b'\\') => self.string = Position::AfterBackslash,
            (Position::Inside | Position::AfterBackslash, _) => self.string = Position::Inside,
            (Position::Outside, b',' | b']') if is_element && self.depth == 0 => {
                if byte == b']' {
                    self.array = Array::MayOpen;
                }
                return self.end_value();
            }
            (Position::Outside, b' ' | b'\t' | b'\r' | b'\n') => {}
            (Position::Outside, _) => {
                self.last_token = byte;
                match byte {
                    b'"' => self.string = Position::Inside,
                    b'{' | b'[' => self.depth += 1,
                    b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                    _ => {}
                }
            }
        }
        let value = self.value.as_mut()?;
        let text = value.text.as_mut()?;
        if text.len() < self.max_bytes {
            text.push(byte);
            return None;
        }
        value.text = None;
        Some(JsonValue { text: None, ..*value })
    }

    /// Returns the value, unless it was returned when it exceeded the limit.
    fn end_value(&mut self) -> Option<JsonValue> {
        self.depth = 0;
        self.string = Position::Outside;
        self.value.take().filter(|value| value.text.is_some())
    }
}

/// Removes the white space between the tokens of valid JSON.
pub(super) fn compact(json: &mut Vec<u8>) {
    let mut string = Position::Outside;
    json.retain(|byte| {
        string = match (string, byte) {
            (Position::Outside, b'"') | (Position::AfterBackslash, _) => Position::Inside,
            (Position::Inside, b'"') => Position::Outside,
            (Position::Inside, b'\\') => Position::AfterBackslash,
            (unchanged, _) => unchanged,
        };
        string != Position::Outside || !byte.is_ascii_whitespace()
    });
}
