//! Prints result rows in a [`Format`]; `docs/reference/shell.md` describes each.
//!
//! Rows are written in batches. A table needs its column widths first, so a new one is drawn every
//! [`TABLE_ROWS_MAX`] rows to bound memory. If the terminal is too narrow for the columns, each row
//! is printed as its own table.

use std::borrow::Cow;
use std::collections::HashSet;
use std::io::{self, Write};

use comfy_table::{Cell, CellAlignment, Table};
use data_encoding::HEXLOWER;
use ringlite_syntax::literal::{quoted, real_literal, text_literal};
use ringlite_types::{Column, RowBatch, Value};

use super::output::{Format, new_table, terminal_columns, visible};

/// The most rows of one drawn table, and the most bytes of its values.
const TABLE_ROWS_MAX: usize = 10_000;
const TABLE_BYTES_MAX: usize = 4 << 20;

/// A value of a table is not folded into fewer columns of the terminal.
const READABLE_COLUMNS: usize = 12;

/// A spreadsheet takes a cell that begins with one of these for a formula.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// A format with its settings. What is `None` is as the format has it.
#[derive(Clone, Debug)]
pub(crate) struct Style {
    pub(crate) format: Format,
    pub(crate) has_header: Option<bool>,
    pub(crate) separator: Option<String>,
    pub(crate) null: Option<String>,
    /// What INSERT statements are for.
    pub(crate) table: String,
    /// Whether a text of CSV or TSV that begins like a formula gets an apostrophe before it.
    pub(crate) escapes_formulas: bool,
}

impl From<Format> for Style {
    fn from(format: Format) -> Self {
        Self {
            format,
            has_header: None,
            separator: None,
            null: None,
            table: "table".to_owned(),
            escapes_formulas: false,
        }
    }
}

impl Style {
    pub(crate) fn has_header(&self) -> bool {
        self.has_header.unwrap_or(self.format != Format::List)
    }

    pub(crate) fn separator(&self) -> &str {
        self.separator.as_deref().unwrap_or(match self.format {
            Format::Tsv => "\t",
            Format::List => "|",
            _ => ",",
        })
    }

    pub(crate) fn null(&self) -> &str {
        self.null.as_deref().unwrap_or(match self.format {
            Format::Table => "NULL",
            _ => "",
        })
    }

    /// A value, before its format quotes it.
    fn text<'a>(&'a self, value: &'a Value) -> Cow<'a, str> {
        match value {
            Value::Null => self.null().into(),
            Value::Integer(integer) => integer.to_string().into(),
            // The shortest text that reads back as the same number, with a point or an exponent.
            Value::Real(real) => format!("{real:?}").into(),
            Value::Text(text) => text.into(),
            Value::Blob(bytes) => format!("x'{}'", HEXLOWER.encode(bytes)).into(),
        }
    }

    /// A field of CSV. An empty text has quotes, so that it differs from NULL, and so has one with
    /// blanks around it, which readers else take away.
    fn field<'a>(&'a self, value: &'a Value, is_alone: bool) -> Cow<'a, str> {
        let mut text = self.text(value);
        let is_text = matches!(value, Value::Text(_));
        if is_text
            && self.escapes_formulas
            && text.trim_start_matches(' ').starts_with(FORMULA_STARTS)
        {
            text = format!("'{text}").into();
        }
        let needs_quotes = text.contains(['"', '\r', '\n'])
            || text.contains(self.separator())
            || text.trim_ascii().len() < text.len()
            || (text.is_empty() && (is_text || is_alone));
        if needs_quotes {
            quoted(&text).into()
        } else {
            text
        }
    }
}

/// Prints one result, batch by batch.
pub(crate) struct ResultPrinter<'a, W: Write> {
    out: W,
    style: &'a Style,
    /// Empty until the first batch has come.
    names: Vec<String>,
    table: Vec<Vec<Cell>>,
    table_bytes: usize,
    row_count: u64,
    /// What a table has to fit into, if that is known.
    terminal_columns: Option<u16>,
}

impl<'a, W: Write> ResultPrinter<'a, W> {
    /// A printer of one result to `out`.
    pub(crate) fn new(out: W, style: &'a Style) -> Self {
        Self {
            out,
            style,
            names: Vec::new(),
            table: Vec::new(),
            table_bytes: 0,
            row_count: 0,
            terminal_columns: terminal_columns(),
        }
    }

    /// How many rows it has printed.
    pub(crate) fn row_count(&self) -> u64 {
        self.row_count
    }

    /// Whether anything was printed, or will be by the next call.
    pub(crate) fn has_started(&self) -> bool {
        !self.names.is_empty()
    }

    /// Prints the rows of a batch, and what ends the result after its last one. A result without
    /// columns prints nothing.
    ///
    /// # Errors
    /// Those of the output.
    pub(crate) fn print(&mut self, batch: &RowBatch) -> io::Result<()> {
        if batch.columns.is_empty() {
            return Ok(());
        }
        if self.names.is_empty() {
            self.start(&batch.columns)?;
        }
        for row in &batch.rows {
            self.row_count += 1;
            self.row(row, "td")?;
        }
        if batch.complete {
            self.end()?;
        }
        Ok(())
    }

    fn start(&mut self, columns: &[Column]) -> io::Result<()> {
        let format = self.style.format;
        self.names = match format {
            Format::Table | Format::Line => columns.iter().map(|at| visible(&at.name)).collect(),
            _ => unique_names(columns),
        };
        let header: Vec<_> = self.names.iter().cloned().map(Value::Text).collect();
        match format {
            Format::Json => self.out.write_all(b"[")?,
            Format::Html => self.out.write_all(b"<table>\n")?,
            Format::Markdown => {
                self.row(&header, "")?;
                writeln!(self.out, "|{}", "---|".repeat(header.len()))?;
            }
            _ => {}
        }
        match format {
            Format::Csv | Format::Tsv | Format::List | Format::Html if self.style.has_header() => {
                self.row(&header, "th")
            }
            _ => Ok(()),
        }
    }

    /// `tag` is that of its cells in HTML.
    fn row(&mut self, row: &[Value], tag: &str) -> io::Result<()> {
        let (style, out) = (self.style, &mut self.out);
        let texts = row.iter().map(|value| style.text(value));
        match style.format {
            Format::Table => self.gather(row),
            Format::Json if self.row_count == 1 => self.object("", row, ""),
            Format::Json => self.object(",\n", row, ""),
            Format::Ndjson => self.object("", row, "\n"),
            Format::Csv | Format::Tsv => {
                let fields = row.iter().map(|value| style.field(value, row.len() == 1));
                write_joined(out, ["", style.separator(), "\n"], fields)
            }
            Format::List => write_joined(out, ["", style.separator(), "\n"], texts),
            Format::Markdown => write_joined(
                out,
                ["| ", " | ", " |\n"],
                texts.map(|text| markdown(&text)),
            ),
            Format::Html => {
                let cells = texts.map(|text| format!("<{tag}>{}</{tag}>", html(&text)));
                write_joined(out, ["<tr>", "", "</tr>\n"], cells)
            }
            Format::Insert => {
                write!(out, "INSERT INTO {}", quoted(&style.table))?;
                if style.has_header() {
                    write_joined(out, ["(", ",", ")"], self.names.iter().map(|at| quoted(at)))?;
                }
                let literals = row.iter().map(|value| literal(style, value));
                write_joined(out, [" VALUES(", ",", ");\n"], literals)
            }
            Format::Line => {
                let width = self.names.iter().map(|name| name.chars().count()).max();
                let width = width.unwrap_or_default();
                let further = format!("\n{}", " ".repeat(width + 3));
                let lines = self.names.iter().zip(texts).map(|(name, text)| {
                    let blanks = " ".repeat(width - name.chars().count());
                    format!(
                        "{blanks}{name} = {}",
                        visible(&text).replace('\n', &further)
                    )
                });
                let before = if self.row_count == 1 { "" } else { "\n" };
                write_joined(out, [before, "\n", "\n"], lines)
            }
        }
    }

    fn end(&mut self) -> io::Result<()> {
        match self.style.format {
            Format::Table if !self.table.is_empty() || self.row_count == 0 => self.draw()?,
            Format::Json => self.out.write_all(b"]\n")?,
            Format::Html => self.out.write_all(b"</table>\n")?,
            _ => {}
        }
        self.out.flush()
    }

    fn gather(&mut self, row: &[Value]) -> io::Result<()> {
        let cell = |value| {
            let text = visible(&self.style.text(value));
            self.table_bytes += text.len() + size_of::<Cell>();
            match value {
                Value::Integer(_) | Value::Real(_) => {
                    Cell::new(text).set_alignment(CellAlignment::Right)
                }
                _ => Cell::new(text),
            }
        };
        self.table.push(row.iter().map(cell).collect());
        if self.table.len() == TABLE_ROWS_MAX || self.table_bytes > TABLE_BYTES_MAX {
            self.draw()?;
        }
        Ok(())
    }

    fn draw(&mut self) -> io::Result<()> {
        let first = self.row_count - self.table.len() as u64 + 1;
        let mut table = new_table(self.terminal_columns);
        if self.style.has_header() {
            table.set_header(&self.names);
        }
        table.add_rows(self.table.drain(..));
        self.table_bytes = 0;
        if is_readable(&table) {
            return writeln!(self.out, "{table}");
        }
        for (number, row) in (first..).zip(table.row_iter()) {
            let mut record = new_table(self.terminal_columns);
            record.set_header(["column", &format!("row {number}")]);
            for (name, cell) in self.names.iter().zip(row.cell_iter()) {
                let cell = cell.clone().set_alignment(CellAlignment::Left);
                record.add_row([Cell::new(name), cell]);
            }
            writeln!(self.out, "{record}")?;
        }
        Ok(())
    }

    fn object(&mut self, before: &str, row: &[Value], behind: &str) -> io::Result<()> {
        let out = &mut self.out;
        out.write_all(before.as_bytes())?;
        for (index, (name, value)) in self.names.iter().zip(row).enumerate() {
            out.write_all(if index == 0 { b"{" } else { b"," })?;
            serde_json::to_writer(&mut *out, name)?;
            out.write_all(b":")?;
            match value {
                Value::Null => out.write_all(b"null")?,
                Value::Integer(integer) => serde_json::to_writer(&mut *out, integer)?,
                Value::Real(real) if real.is_finite() => serde_json::to_writer(&mut *out, real)?,
                _ => serde_json::to_writer(&mut *out, &self.style.text(value))?,
            }
        }
        write!(out, "}}{behind}")
    }
}

fn write_joined(
    out: &mut impl Write,
    [before, between, behind]: [&str; 3],
    parts: impl Iterator<Item = impl AsRef<str>>,
) -> io::Result<()> {
    for (index, part) in parts.enumerate() {
        out.write_all(if index == 0 { before } else { between }.as_bytes())?;
        out.write_all(part.as_ref().as_bytes())?;
    }
    out.write_all(behind.as_bytes())
}

/// A value as SQL writes it.
pub(super) fn literal<'a>(style: &'a Style, value: &'a Value) -> Cow<'a, str> {
    match value {
        Value::Null => "NULL".into(),
        Value::Real(real) => real_literal(*real).into(),
        Value::Text(text) => text_literal(text.as_bytes()).into(),
        _ => style.text(value),
    }
}

fn markdown(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in visible(text).chars() {
        match c {
            '\n' => escaped.push_str("<br>"),
            '\\' | '|' | '*' | '_' | '`' | '[' | ']' | '<' | '>' | '&' | '~' | '$' => {
                escaped.extend(['\\', c]);
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

fn html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            '"' => escaped.push_str("&quot;"),
            '\n' | '\t' => escaped.push(c),
            _ if c == '\'' || c.is_ascii_control() => {
                escaped.push_str(&format!("&#{};", u32::from(c)));
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Whether the columns keep a width in which words and numbers can be read.
fn is_readable(table: &Table) -> bool {
    const BORDER: usize = 3;
    let Some(width) = table.width() else {
        return true;
    };
    let widths = table.column_max_content_widths();
    let needed = |width: &u16| usize::from(*width).min(READABLE_COLUMNS) + BORDER;
    widths.iter().map(needed).sum::<usize>() < usize::from(width)
}

/// The names of the columns; one that comes again gets the next free suffix `_2`, `_3`, ...
fn unique_names(columns: &[Column]) -> Vec<String> {
    let given: HashSet<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    let mut used: HashSet<String> = HashSet::new();
    let unique = columns.iter().map(|column| {
        let mut name = column.name.clone();
        let mut number = 2_usize;
        while used.contains(&name) || (number > 2 && given.contains(name.as_str())) {
            name = format!("{}_{number}", column.name);
            number += 1;
        }
        used.insert(name.clone());
        name
    });
    unique.collect()
}

#[cfg(test)]
mod tests;
