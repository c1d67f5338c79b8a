//! Reads the keys and foreign keys of a table from the schema.

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use crate::session::connection::SessionConnection;
use crate::statement::literal;
use crate::subject::TableName;

/// A column of a foreign key.
pub(super) struct Reference {
    pub(super) child: String,
    pub(super) column: String,
    /// Whether its ON DELETE action deletes or updates rows.
    pub(super) changes_rows: bool,
}

/// The columns of the indexes that a foreign key can refer to, and these as constraints.
pub(super) fn indexed_keys(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<(Vec<String>, Vec<String>), Error> {
    let (mut columns, mut constraints) = (Vec::new(), Vec::new());
    for index in describe(connection, "index_list", table)? {
        let [_, name, is_unique, origin, is_partial] = &index[..] else {
            continue;
        };
        let name = TableName {
            schema: table.schema.clone(),
            name: name.clone(),
        };
        // Rank, column number, name, order, collation, and whether it is part of the key.
        let mut parts = describe(connection, "index_xinfo", &name)?;
        parts.retain(|part| part[5] == "1");
        let has_expression = parts.iter().any(|part| part[1].starts_with('-'));
        if is_unique != "1" || is_partial == "1" || has_expression {
            continue;
        }
        let term =
            |part: &Vec<String>| format!("{} COLLATE {}", quoted(&part[2]), quoted(&part[4]));
        let terms: Vec<_> = parts.iter().map(term).collect();
        let kind = if origin == "pk" {
            "PRIMARY KEY"
        } else {
            "UNIQUE"
        };
        constraints.push(format!("{kind} ({})", terms.join(", ")));
        columns.extend(parts.into_iter().map(|mut part| part.swap_remove(2)));
    }
    Ok((columns, constraints))
}

/// The columns of a table's `ON DELETE RESTRICT` references to itself, and these as
/// constraints.
pub(super) fn self_restrictions(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<(Vec<String>, Vec<String>), Error> {
    // Key number, rank, parent table, column, parent column, ON UPDATE and ON DELETE.
    let mut parts = describe(connection, "foreign_key_list", table)?;
    parts.retain(|part| part[2].eq_ignore_ascii_case(&table.name) && part[6] == "RESTRICT");
    let constraints = parts.chunk_by(|a, b| a[0] == b[0]).map(|key| {
        let list = |field: usize| {
            let names: Vec<_> = key.iter().map(|part| quoted(&part[field])).collect();
            format!("({})", names.join(", "))
        };
        let parent_key = match key[0][4].is_empty() {
            true => String::new(),
            false => list(4),
        };
        let (columns, parent) = (list(3), quoted(&table.name));
        format!("FOREIGN KEY {columns} REFERENCES {parent} {parent_key} ON DELETE RESTRICT")
    });
    let columns = parts.iter().map(|part| part[3].clone());
    Ok((columns.collect(), constraints.collect()))
}

/// The INTEGER PRIMARY KEY of a table, which is the only primary key without an index.
pub(super) fn rowid_alias(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<Option<String>, Error> {
    let indexes = describe(connection, "index_list", table)?;
    let is_indexed = indexes.iter().any(|index| index[3] == "pk");
    let mut columns = describe(connection, "table_info", table)?.into_iter();
    let key = columns.find(|column| column[5] == "1" && !is_indexed);
    Ok(key.map(|mut column| column.swap_remove(1)))
}

/// The foreign keys that refer to this name.
pub(super) fn references(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<Vec<Reference>, Error> {
    // A cheap filter first. Quotes within the name may be doubled in the schema.
    let plain = table
        .name
        .split(['"', '\'', '`'])
        .next()
        .unwrap_or_default();
    let (schema, plain) = (quoted(&table.schema), literal(plain));
    let candidates = connection.internal().texts(&format!(
        "SELECT name FROM {schema}.sqlite_schema WHERE type = 'table' \
         AND instr(lower(sql), 'references') AND instr(lower(sql), lower({plain}))"
    ))?;
    let mut references = Vec::new();
    for name in candidates.concat() {
        for key in describe(connection, "foreign_key_list", &table.sibling(&name))? {
            if key[2].eq_ignore_ascii_case(&table.name) {
                references.push(Reference {
                    child: name.clone(),
                    column: key[3].clone(),
                    changes_rows: !matches!(&*key[6], "NO ACTION" | "RESTRICT"),
                });
            }
        }
    }
    Ok(references)
}

/// The rowid in `sqlite_schema` of the table, view or index of this name; 0 if there is none.
pub(super) fn schema_rowid(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<i64, Error> {
    let (schema, name) = (quoted(&table.schema), literal(&table.name));
    connection.internal().number(&format!(
        "SELECT max(rowid) FROM {schema}.sqlite_schema \
         WHERE type <> 'trigger' AND name = {name} COLLATE NOCASE"
    ))
}

pub(super) fn is_table(connection: &SessionConnection, table: &TableName) -> bool {
    let (schema, name) = (table.schema.as_str(), table.name.as_str());
    let exists = crate::depth::guarded(|| connection.sqlite().table_exists(Some(schema), name));
    exists.unwrap_or(false)
}

pub(super) fn collation(
    connection: &SessionConnection,
    table: &TableName,
    column: &str,
) -> Result<String, Error> {
    let (schema, name) = (table.schema.as_str(), table.name.as_str());
    match connection
        .sqlite()
        .column_metadata(Some(schema), name, column)
    {
        Ok((_, collation, ..)) => Ok(collation.unwrap_or(c"BINARY").to_string_lossy().into()),
        Err(error) => Err(Error::misuse(ffi::SQLITE_ERROR, error.to_string())),
    }
}

/// The rows of a PRAGMA that describes a table or an index.
pub(super) fn describe(
    connection: &SessionConnection,
    pragma: &str,
    object: &TableName,
) -> Result<Vec<Vec<String>>, Error> {
    let (schema, name) = (quoted(&object.schema), quoted(&object.name));
    connection
        .internal()
        .texts(&format!("PRAGMA {schema}.{pragma}({name})"))
}
