//! Recognizes the row of totals that spreadsheets and reports add to a table.

/// The labels that spreadsheets and people give such a row, in lower case.
const LABELS: [&str; 10] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "gesamtergebnis",
    "totale",
    "total général",
];

/// Returns whether the field at `position` is a label, and the other fields are empty or could be sums.
///
/// `looks_numeric` says whether that column has had only numbers. Any word in it is then a label, whatever its language.
pub(super) fn is_row_of_totals(fields: &[Option<String>], position: usize, looks_numeric: Option<bool>) -> bool {
    let has_digit = |text: &str| text.contains(|character: char| character.is_ascii_digit());
    let mut texts = Vec::from_iter(fields.iter().map(|field| field.as_deref().unwrap_or_default().trim()));
    if texts.len() < 2 || position >= texts.len() {
        return false;
    }
    let label = texts.swap_remove(position).trim_end_matches(':').to_lowercase();
    let is_label = LABELS.contains(&label.as_str()) || (looks_numeric == Some(true) && !has_digit(&label));
    is_label && texts.iter().all(|text| text.is_empty() || has_digit(text))
}
