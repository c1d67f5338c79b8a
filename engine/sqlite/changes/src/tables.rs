//! The captured tables of a database, as its schema describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{all_tokens, is_blank, is_one_of, tokens, unquoted};
use ringlite_types::{Error, Result, Value};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use super::configuration::Configuration;
use super::log::ChangeLog;
use super::{ChangeCursor, ChangedTable, TABLE};

/// The columns of the reserved table. `docs/FORMAT.md` explains them.
pub const DEFINITION: &str = "(id INTEGER PRIMARY KEY, first_id INTEGER, is_last INTEGER, \
    time INTEGER, total_bytes INTEGER, data BLOB)";

/// A connection in a transaction.
pub trait Queries {
    /// Calls `each` with the rows of a statement.
    fn for_each(
        &self,
        sql: &str,
        parameters: &[Value],
        each: &mut dyn FnMut(Vec<Value>) -> Result<()>,
    ) -> Result<()>;

    /// The rows of a statement with parameters.
    fn rows_with(&self, sql: &str, parameters: &[Value]) -> Result<Vec<Vec<Value>>> {
        let mut rows = Vec::new();
        self.for_each(sql, parameters, &mut |row| {
            rows.push(row);
            Ok(())
        })?;
        Ok(rows)
    }

    /// The rows of a statement.
    fn rows(&self, sql: &str) -> Result<Vec<Vec<Value>>> {
        self.rows_with(sql, &[])
    }
}

/// The position up to which the webhook has delivered.
pub fn delivered(queries: &dyn Queries) -> Result<Option<ChangeCursor>> {
    let rows = queries.rows(&format!("SELECT data FROM {TABLE} WHERE id = -1"))?;
    Ok(rows
        .concat()
        .first()
        .and_then(|cursor| text(cursor).parse().ok()))
}

/// A captured table.
pub struct Layout {
    /// The table as its changes describe it.
    pub table: Arc<ChangedTable>,
    /// One for each of its columns.
    pub columns: Vec<StoredColumn>,
    sql: String,
}

/// How SQLite stores a column of a captured table.
pub struct StoredColumn {
    /// Counts the generated columns too.
    pub number: i32,
    /// If so, SQLite may store a REAL as an integer.
    pub has_real_affinity: bool,
    /// Its type and its default, as in a CREATE TABLE.
    definition: (String, String),
    default: OnceLock<Value>,
}

impl StoredColumn {
    /// Its value in a row that was written before ALTER TABLE added it. A scratch database applies
    /// the affinity.
    pub fn value_if_missing(&self) -> &Value {
        let (kind, default) = &self.definition;
        let evaluate = |default: &str| {
            let scratch = Connection::open_in_memory()?;
            scratch.execute_batch(&format!(
                "CREATE TABLE t (a); INSERT INTO t VALUES (0); \
                 ALTER TABLE t ADD b {kind} DEFAULT {default}"
            ))?;
            scratch.query_row("SELECT b FROM t", [], |row| row.get(0))
        };
        // The schema reports an expression without its parentheses.
        let value = || evaluate(default).or_else(|_| evaluate(&format!("({default})")));
        self.default.get_or_init(|| value().unwrap_or(Value::Null))
    }
}

/// The tables and indexes that a database captures.
pub struct Captured {
    /// The database's capture settings.
    pub configuration: Configuration,
    /// The tables, by name.
    pub tables: BTreeMap<String, Arc<Layout>>,
    /// The table and the statement of each of their indexes, by name.
    indexes: BTreeMap<String, (String, String)>,
}

fn text(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::Blob(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

/// Reads the configuration of a schema, which is quoted. `None` if capture is off.
pub fn configuration(queries: &dyn Queries, schema: &str) -> Result<Option<Configuration>> {
    // A user's table with this name has other columns.
    let own = format!("name = '{TABLE}' AND sql = 'CREATE TABLE {TABLE} {DEFINITION}'");
    if (queries.rows(&format!("SELECT 1 FROM {schema}.sqlite_schema WHERE {own}"))?).is_empty() {
        return Ok(None);
    }
    let rows = queries.rows(&format!("SELECT data FROM {schema}.{TABLE} WHERE id = 0"))?;
    Ok(rows
        .concat()
        .first()
        .and_then(|json| serde_json::from_str(&text(json)).ok()))
}

/// The tables of a schema whose changes SQLite reports, and whether each has rowids.
pub fn ordinary_tables(queries: &dyn Queries, schema: &str) -> Result<BTreeMap<String, bool>> {
    let all =
        format!("SELECT name, rootpage, sql FROM {schema}.sqlite_schema WHERE type = 'table'");
    let all = queries.rows(&all)?;
    let mut tables = BTreeMap::new();
    // Only this PRAGMA knows the shadow tables of virtual ones. But it also compiles every view,
    // which can take more memory than the schema.
    if all.iter().any(|row| row[1] == Value::Integer(0)) {
        let rows = queries.rows(&format!("PRAGMA {schema}.table_list"))?;
        let rows = rows.iter().filter(|row| text(&row[2]) == "table");
        tables.extend(rows.map(|row| (text(&row[1]), row[4] == Value::Integer(0))));
    } else {
        for row in &all {
            let name = text(&row[0]);
            // A table without rowids is also an index.
            let as_index =
                || queries.rows(&format!("PRAGMA {schema}.index_info({})", quoted(&name)));
            let may_lack_rowid = text(&row[2]).to_ascii_lowercase().contains("without");
            let has_rowid = !may_lack_rowid || as_index()?.is_empty();
            tables.insert(name, has_rowid);
        }
    }
    tables.retain(|name, _| name != TABLE && !name.to_lowercase().starts_with("sqlite_"));
    Ok(tables)
}

impl Captured {
    /// Reads a schema, which is quoted. The layouts of unchanged tables are taken from `known`.
    pub fn load(queries: &dyn Queries, schema: &str, known: Option<&Self>) -> Result<Option<Self>> {
        let Some(configuration) = configuration(queries, schema)? else {
            return Ok(None);
        };
        let mut ordinary = ordinary_tables(queries, schema)?;
        ordinary.retain(|name, _| configuration.captures(name));
        let (mut tables, mut indexes) = (BTreeMap::new(), BTreeMap::new());
        let objects = format!("SELECT type, name, tbl_name, sql FROM {schema}.sqlite_schema");
        for row in queries.rows(&format!("{objects} WHERE sql IS NOT NULL"))? {
            let [kind, name, table, sql] = [0, 1, 2, 3].map(|column| text(&row[column]));
            match (kind.as_str(), ordinary.get(&table)) {
                ("index", Some(_)) => drop(indexes.insert(name, (table, sql))),
                ("table", Some(&has_rowid)) => {
                    let known = known.and_then(|known| known.tables.get(&name));
                    let layout = match known.filter(|known| known.sql == sql) {
                        Some(known) => Arc::clone(known),
                        None => Arc::new(Layout::load(queries, schema, &name, sql, has_rowid)?),
                    };
                    tables.insert(name, layout);
                }
                _ => {}
            }
        }
        Ok(Some(Self {
            configuration,
            tables,
            indexes,
        }))
    }

    /// An upper bound for the values of one row in a copy. It reads no value.
    pub fn row_bytes_max(&self, queries: &dyn Queries, schema: &str) -> Result<u64> {
        self.tables.iter().try_fold(0, |largest, (name, layout)| {
            let size = |column: &String| format!("max(octet_length({}))", quoted(column));
            let sizes = Vec::from_iter(layout.table.columns.iter().map(size)).join(", ");
            let sizes = queries.rows(&format!("SELECT {sizes} FROM {schema}.{}", quoted(name)))?;
            let bytes = |size: &Value| ValueRef::from(size).as_i64().unwrap_or(0).cast_unsigned();
            Ok(sizes.concat().iter().map(bytes).sum::<u64>().max(largest))
        })
    }

    /// The configuration that keeps a listed table captured, if the statement has renamed one. The
    /// old name stays, since a table rebuild may later create a new table with it.
    pub fn configuration_after(&self, statement: &str) -> Option<Configuration> {
        let (old, action) = alteration(statement)?;
        let new = match Vec::from_iter(tokens(action).take(3))[..] {
            [rename, to, new] if is_one_of(rename, &["RENAME"]) && is_one_of(to, &["TO"]) => new,
            _ => return None,
        };
        let (new, mut configuration) = (unquoted(new), self.configuration.clone());
        let is_lost = configuration.captures(&old) && !configuration.captures(&new);
        configuration.tables.as_mut().filter(|_| is_lost)?.push(new);
        Some(configuration)
    }

    /// Logs the changes that create all tables with their rows.
    pub fn copy(&self, queries: &dyn Queries, schema: &str, log: &mut ChangeLog) -> Result<()> {
        (self.tables.keys()).try_for_each(|name| self.copy_table(name, queries, schema, log))
    }

    fn copy_table(
        &self,
        name: &str,
        queries: &dyn Queries,
        schema: &str,
        log: &mut ChangeLog,
    ) -> Result<()> {
        let Layout { table, sql, .. } = &*self.tables[name];
        log.push_schema(name, sql).map_err(log_error)?;
        let is_free = |alias: &&str| {
            !table
                .columns
                .iter()
                .any(|it| it.eq_ignore_ascii_case(alias))
        };
        let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_free);
        if rowid.is_none() && table.key.is_empty() {
            let what =
                format!("cannot copy {name:?}: it has no key, and its columns hide the rowid");
            return Err(Error::misuse(ffi::SQLITE_ERROR, what));
        }
        let rowid = rowid.filter(|_| table.has_rowid).unwrap_or("0");
        let columns = Vec::from_iter(table.columns.iter().map(|it| quoted(it))).join(", ");
        let select = format!("SELECT {rowid}, {columns} FROM {schema}.{}", quoted(name));
        queries.for_each(&select, &[], &mut |row| {
            let values = Vec::from_iter(row.iter().map(ValueRef::from));
            let rowid = values[0].as_i64().ok().filter(|_| table.has_rowid);
            (log.push_rows(table, None, Some((rowid, &values[1..])))).map_err(log_error)
        })?;
        let mut indexes = self.indexes.values().filter(|(table, _)| table == name);
        indexes.try_for_each(|(_, sql)| log.push_schema(name, sql).map_err(log_error))
    }

    /// Logs the changes that a statement has made since `before`. A table that becomes captured is
    /// created with its rows, and one that stops being captured is dropped, so that a copy stays
    /// complete.
    pub fn log_differences(
        &self,
        before: &Self,
        statement: &str,
        (queries, schema): (&dyn Queries, &str),
        log: &mut ChangeLog,
    ) -> Result<()> {
        let only_in = |a: &Self, b: &Self| -> BTreeSet<String> {
            let names = a.tables.keys().filter(|name| !b.tables.contains_key(*name));
            names.cloned().collect()
        };
        let (mut gone, mut new) = (only_in(before, self), only_in(self, before));
        let mut events = Vec::new();
        if let Some((name, action)) = alteration(statement) {
            let mut tables = before.tables.iter();
            let altered = tables.find(|(known, _)| known.eq_ignore_ascii_case(&name));
            let is_altered = |(name, layout): &(&String, &Arc<Layout>)| match self.tables.get(*name)
            {
                Some(now) => now.sql != layout.sql,
                None => new.pop_first().is_some() && gone.remove(*name),
            };
            if let Some((name, _)) = altered.filter(is_altered) {
                events.push((
                    name.clone(),
                    format!("ALTER TABLE {} {action}", quoted(name)),
                ));
            }
        }
        for (index, (table, _)) in &before.indexes {
            if !self.indexes.contains_key(index) && !gone.contains(table) {
                events.push((table.clone(), format!("DROP INDEX {}", quoted(index))));
            }
        }
        let created = self
            .indexes
            .iter()
            .filter(|it| !before.indexes.contains_key(it.0));
        events.extend(
            created
                .map(|it| it.1.clone())
                .filter(|(table, _)| !new.contains(table)),
        );
        events.extend(
            gone.iter()
                .map(|it| (it.clone(), format!("DROP TABLE {}", quoted(it)))),
        );
        for (table, sql) in events {
            log.push_schema(&table, &sql).map_err(log_error)?;
        }
        (new.iter()).try_for_each(|name| self.copy_table(name, queries, schema, log))
    }
}

impl Layout {
    fn load(
        queries: &dyn Queries,
        schema: &str,
        name: &str,
        sql: String,
        has_rowid: bool,
    ) -> Result<Self> {
        // Number, name, type, NOT NULL, default, rank in the key, and whether it is generated.
        let mut rows = queries.rows(&format!("PRAGMA {schema}.table_xinfo({})", quoted(name)))?;
        rows.retain(|row| row[6] == Value::Integer(0));
        let number = |value: &Value| ValueRef::from(value).as_i64().unwrap_or(0) as i32;
        let mut key = Vec::from_iter((0..rows.len()).filter(|it| number(&rows[*it][5]) > 0));
        key.sort_by_key(|column| number(&rows[*column][5]));
        let options = sql.rsplit(')').next().unwrap_or_default();
        let is_strict = options.to_ascii_uppercase().contains("STRICT");
        let column = |row: &Vec<Value>| {
            let kind = text(&row[2]);
            let has_affinity = !(kind.is_empty() || is_strict && kind.eq_ignore_ascii_case("ANY"));
            StoredColumn {
                number: number(&row[0]),
                has_real_affinity: has_real_affinity(&kind),
                definition: (
                    if has_affinity {
                        quoted(&kind)
                    } else {
                        "BLOB".into()
                    },
                    text(&row[4]),
                ),
                default: OnceLock::new(),
            }
        };
        Ok(Self {
            columns: rows.iter().map(column).collect(),
            table: Arc::new(ChangedTable {
                name: name.to_owned(),
                columns: rows.iter().map(|row| text(&row[1])).collect(),
                key,
                has_rowid,
            }),
            sql,
        })
    }
}

/// By the rules of datatype3.html, section 3.1.
fn has_real_affinity(declared: &str) -> bool {
    let declared = declared.to_ascii_uppercase();
    let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
    has(&["REAL", "FLOA", "DOUB"]) && !has(&["INT", "CHAR", "CLOB", "TEXT", "BLOB"])
}

/// The table of an ALTER TABLE, and the text after it.
fn alteration(statement: &str) -> Option<(String, &str)> {
    let mut end = 0;
    let ends = all_tokens(statement).map(|token| {
        end += token.len();
        (token, end)
    });
    let words = ends.filter(|(token, _)| !is_blank(token) && *token != ";");
    let (name, end) = match Vec::from_iter(words.take(5))[..] {
        [(alter, _), ..] if !alter.eq_ignore_ascii_case("ALTER") => return None,
        [_, _, _, (".", _), name] | [_, _, name, ..] => name,
        _ => return None,
    };
    let action = statement[end..].trim();
    Some((unquoted(name), action.strip_suffix(';').unwrap_or(action)))
}

/// The error for a row of the reserved table that cannot be decoded.
pub fn malformed() -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_CORRUPT,
        message: format!("a row of {TABLE} is malformed: turn PRAGMA capture_changes off and on"),
    }
}

/// The error for a [`ChangeLog`] that cannot use its file.
#[expect(
    clippy::needless_pass_by_value,
    reason = "it is an argument of `map_err`"
)]
pub fn log_error(error: std::io::Error) -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_FULL,
        message: format!("cannot keep the captured changes in a temporary file: {error}"),
    }
}
