//! Command output, as tables or JSON.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use ringlite_os::printable;

/// The narrowest terminal that a table is wrapped for, in columns.
const TERMINAL_COLUMNS_MIN: u16 = 20;

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// A table with borders
    #[value(aliases = ["box", "column"])]
    Table,
    /// One array of objects per result; a BLOB is a string x'HEX'
    Json,
    /// CSV with a header (RFC 4180); NULL is empty, a BLOB is x'HEX'
    Csv,
    /// Like csv, but separated by tabs
    #[value(alias = "tabs")]
    Tsv,
    /// JSON Lines: one object per row
    Ndjson,
    /// A Markdown table
    Markdown,
    /// One line per value
    Line,
    /// One INSERT statement per row
    Insert,
    /// An HTML table
    Html,
    /// Unquoted values separated by |, as in sqlite3
    List,
}

impl Format {
    /// A table if the standard output is a terminal, and JSON otherwise.
    pub(crate) fn of_stdout() -> Self {
        if io::stdout().is_terminal() {
            Self::Table
        } else {
            Self::Json
        }
    }
}

/// The message for an error of the standard output.
pub(crate) fn write_failure(error: &io::Error) -> String {
    format!("cannot write the output: {error}")
}

/// Prints an object field by field, as a table of two columns. Objects in it are unfolded into
/// dotted names; arrays stay JSON.
///
/// # Errors
/// Those of the output.
pub(crate) fn print_object_table(
    out: &mut impl Write,
    object: &serde_json::Value,
) -> io::Result<()> {
    let mut fields = Vec::new();
    flatten("", object, &mut fields);
    print_table(
        out,
        &["field", "value"],
        fields.into_iter().map(|(name, value)| vec![name, value]),
    )
}

/// Prints a table of strings. Columns of numbers are right-aligned.
///
/// # Errors
/// Those of the output.
pub(crate) fn print_table(
    out: &mut impl Write,
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> io::Result<()> {
    let escaped = |row: Vec<String>| row.iter().map(|cell| visible(cell)).collect::<Vec<_>>();
    let rows: Vec<_> = rows.into_iter().map(escaped).collect();
    let is_number = |text: &String| text == "-" || text.parse::<f64>().is_ok();
    let mut table = new_table(terminal_columns());
    table.set_header(header);
    for (position, column) in table.column_iter_mut().enumerate() {
        if rows
            .iter()
            .filter_map(|row| row.get(position))
            .all(is_number)
        {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.add_rows(rows);
    writeln!(out, "{table}")
}

/// Prints a JSON value on several lines.
///
/// # Errors
/// Those of the output.
pub(crate) fn print_json(out: &mut impl Write, value: &serde_json::Value) -> io::Result<()> {
    let mut json = String::new();
    for character in serde_json::to_string_pretty(value)?.chars() {
        // JSON itself escapes only the C0 controls. All others are in the basic plane.
        match printable::escape_except(character.encode_utf8(&mut [0; 4]), &['\n']) {
            Cow::Borrowed(_) => json.push(character),
            Cow::Owned(_) => json.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    writeln!(out, "{json}")
}

/// Tables are not wrapped if the terminal's width is unknown or too small.
pub(super) fn terminal_columns() -> Option<u16> {
    Table::new()
        .width()
        .filter(|width| *width >= TERMINAL_COLUMNS_MIN)
}

pub(super) fn new_table(terminal_columns: Option<u16>) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    if let Some(width) = terminal_columns {
        table.set_width(width);
        table.set_content_arrangement(ContentArrangement::Dynamic);
    }
    table
}

/// The text with its control characters made visible, so that data cannot steer the terminal.
pub(super) fn visible(text: &str) -> String {
    printable::escape_except(text, &['\n']).into_owned()
}

/// Prints a note or an error to standard error. It may quote stored data.
pub(super) fn report(message: std::fmt::Arguments<'_>) {
    drop(writeln!(io::stderr(), "{}", visible(&message.to_string())));
}

fn flatten(prefix: &str, value: &serde_json::Value, fields: &mut Vec<(String, String)>) {
    match value {
        serde_json::Value::Object(object) if !object.is_empty() => {
            for (name, value) in object {
                let name = if prefix.is_empty() {
                    name.clone()
                } else {
                    format!("{prefix}.{name}")
                };
                flatten(&name, value, fields);
            }
        }
        serde_json::Value::String(text) => fields.push((prefix.to_owned(), text.clone())),
        other => fields.push((prefix.to_owned(), other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_unfolded_into_dotted_names() {
        let object = serde_json::json!({
            "role": "leader",
            "log": {"first": 1, "last": 9, "gap": {}},
            "peers": [{"id": 2}],
        });
        let mut fields = Vec::new();
        flatten("", &object, &mut fields);
        fields.sort();
        let expected = [
            ("log.first", "1"),
            ("log.gap", "{}"),
            ("log.last", "9"),
            ("peers", r#"[{"id":2}]"#),
            ("role", "leader"),
        ];
        assert_eq!(
            fields,
            expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
    }
}
