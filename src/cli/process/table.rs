//! Plain-text tables.

use comfy_table::Table;
use comfy_table::presets::NOTHING;

use super::escape;

/// Formats rows as aligned columns without borders or wrapping, so that the output works with `grep` and `awk`.
pub(crate) fn columns(header: &[&str], rows: impl IntoIterator<Item = impl IntoIterator<Item = String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).add_row(header.iter().map(escape::line));
    table.add_rows(rows.into_iter().map(|row| row.into_iter().map(escape::line)));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
}
