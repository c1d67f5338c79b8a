//! The target table of an import.

use ringlite_syntax::literal::{quoted, text_literal};
use ringlite_types::Value;

use super::options::Type;
use super::{ImportError, Result, shown, typed};
use crate::shell::Session;

#[derive(Debug, Default)]
pub(super) struct Target {
    /// As SQL.
    pub(super) name: String,
    /// Whether a foreign key of it points to rows of its own.
    pub(super) refers_to_itself: bool,
    /// Whether it is a view, for which SQLite counts no inserted rows.
    pub(super) is_view: bool,
    /// Those that take values; none if the table is still to be made.
    pub(super) columns: Vec<Column>,
}

#[derive(Clone, Debug)]
pub(super) struct Column {
    pub(super) name: String,
    /// In capitals.
    pub(super) declared: String,
    pub(super) takes_null: bool,
}

impl Target {
    pub(super) fn find(session: &mut Session, schema: Option<&str>, table: &str) -> Result<Self> {
        let names = || [Some(table), schema].into_iter().flatten();
        let arguments: Vec<_> = names().map(|name| text_literal(name.as_bytes())).collect();
        let arguments = arguments.join(", ");
        let references = format!(
            "SELECT 1 FROM pragma_foreign_key_list({arguments}) \
             WHERE \"table\" = {} COLLATE NOCASE",
            text_literal(table.as_bytes())
        );
        let found = session.rows(&format!(
            "SELECT name, upper(type), \"notnull\" FROM pragma_table_info({arguments})"
        ))?;
        let views = format!(
            "SELECT 1 FROM {}.sqlite_master WHERE type = 'view' AND name = {} COLLATE NOCASE",
            quoted(schema.unwrap_or("main")),
            text_literal(table.as_bytes())
        );
        let column = |row: Vec<Value>| match <[Value; 3]>::try_from(row) {
            Ok([Value::Text(name), Value::Text(declared), not_null]) => Ok(Column {
                name,
                declared,
                takes_null: not_null == Value::Integer(0),
            }),
            _ => Err(ImportError::Usage(format!(
                "a column name of {table} is not valid UTF-8"
            ))),
        };
        Ok(Self {
            name: names().rev().map(quoted).collect::<Vec<_>>().join("."),
            refers_to_itself: !session.rows(&references)?.rows.is_empty(),
            is_view: !session.rows(&views)?.rows.is_empty(),
            columns: found.rows.into_iter().map(column).collect::<Result<_>>()?,
        })
    }

    pub(super) fn is_new(&self) -> bool {
        self.columns.is_empty()
    }

    /// The column that a file means by a name.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        let exact = self.columns.iter().find(|column| column.name == name);
        exact.or_else(|| {
            self.columns
                .iter()
                .find(|column| is_same_name(&column.name, name))
        })
    }

    /// Why a column of the file has no place.
    pub(super) fn lacks(&self, name: &str) -> String {
        format!(
            "the table has no column {}: add it, or skip it with --type {}",
            shown(name),
            typed(&format!("{name}=skip"))
        )
    }
}

impl Column {
    /// What its declared type means: its affinity (datatype3.html, section 3.1), or else the
    /// standard meaning of the name.
    pub(super) fn kind(&self) -> Option<Type> {
        let has = |parts: &[&str]| parts.iter().any(|part| self.declared.contains(part));
        [
            (&["INT"][..], Type::Integer),
            (&["CHAR", "CLOB", "TEXT"], Type::Text),
            (&["BLOB"], Type::Blob),
            (&["REAL", "FLOA", "DOUB"], Type::Real),
        ]
        .into_iter()
        .find_map(|(parts, affinity)| has(parts).then_some(affinity))
        .or_else(|| match self.declared.split([' ', '(']).next()? {
            "DECIMAL" | "DEC" | "NUMERIC" | "NUMBER" | "MONEY" => Some(Type::Real),
            "BOOLEAN" | "BOOL" => Some(Type::Boolean),
            "DATE" | "DATETIME" | "TIMESTAMP" => Some(Type::Date),
            _ => None,
        })
    }
}

/// `First Name` is `first_name`.
pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        let letters = name.trim().chars().flat_map(char::to_lowercase);
        letters.map(|c| if c == ' ' || c == '-' { '_' } else { c })
    }
    letters(one).eq(letters(other))
}
