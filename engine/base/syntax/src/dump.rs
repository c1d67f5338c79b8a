//! Writes a database as SQL text, like sqlite3's `.dump`.
//!
//! Everything is read in one transaction. Unlike sqlite3, which writes to the schema table and
//! dumps the shadow tables, this creates a virtual table with its statement and inserts its rows.
//! Only virtual tables that cannot be rebuilt from their rows, and those of extensions, are dumped
//! as in sqlite3.

use std::io::{self, Write};

use data_encoding::HEXUPPER;
use ringlite_types::{RowBatch, Value};

use crate::dump_load::ROWIDS_KEPT;
use crate::literal::{like_any, quoted, real_literal, text_literal};
use crate::tokens::{all_tokens, tokens};
use crate::virtual_table::{Content, Module, is_of_extension, shadow_pattern, shadows};

/// The tables with a statement of their own: plain ones, then virtual ones, which may be about
/// plain ones. The change stream is omitted.
const TABLES: &str = "SELECT name, sql, rootpage = 0 FROM sqlite_schema \
    WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND {wanted} \
    AND sql NOT GLOB 'CREATE TABLE _ringlite_changes (id INTEGER PRIMARY KEY, first_id *' \
    ORDER BY rootpage = 0, rowid";

/// Everything else that has a statement, as sqlite3 orders it.
const OTHERS: &str = "SELECT sql FROM sqlite_schema \
    WHERE type IN ('index', 'trigger', 'view') AND sql IS NOT NULL AND {wanted} \
    ORDER BY type DESC, rowid";

/// The most columns of a result.
const COLUMNS_MAX: usize = 2000;

/// Ends each TEXT of a table with that many columns. The length is even, as UTF-16 requires.
const TEXT_SUFFIX: &[u8; 8] = b"\x01\x02text\x02\x01";

/// So many bytes of a BLOB are converted to digits at once.
const HEX_CHUNK_BYTES: usize = 32 << 10;

/// The read transaction in which the queries of a dump run.
pub trait Snapshot {
    /// The error of a query.
    type Error: From<io::Error>;

    /// Returns all rows of a query.
    fn query(&mut self, sql: &str) -> Result<RowBatch, Self::Error>;

    /// Streams the rows of a query to `take`.
    fn query_each(
        &mut self,
        sql: &str,
        take: &mut dyn FnMut(&RowBatch) -> io::Result<()>,
    ) -> Result<(), Self::Error>;

    /// Whether the snapshot is gone after this error, so that the dump cannot continue.
    fn is_lost(_error: &Self::Error) -> bool {
        false
    }
}

/// Writes a database to `out`: the tables that match a LIKE pattern, or all if there is none.
pub fn dump<S: Snapshot>(
    from: &mut S,
    patterns: &[String],
    out: &mut impl Write,
) -> Result<(), S::Error> {
    let encoding = from.query("PRAGMA encoding")?;
    let encoding = match encoding.rows.concat().as_slice() {
        [Value::Text(name)] if name == "UTF-16le" => Encoding::Utf16(u16::from_le_bytes),
        [Value::Text(name)] if name == "UTF-16be" => Encoding::Utf16(u16::from_be_bytes),
        _ => Encoding::Utf8,
    };
    let mut dump = Dump {
        from,
        out,
        encoding,
        patterns: patterns.to_vec(),
    };
    dump.all()
}

/// How a database stores texts.
#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

struct Table {
    name: String,
    sql: String,
    is_virtual: bool,
    module: Option<Module>,
    /// A virtual one that is written as sqlite3 does.
    is_bare: bool,
}

struct Dump<'a, S, W> {
    from: &'a mut S,
    out: &'a mut W,
    encoding: Encoding,
    patterns: Vec<String>,
}

impl<S: Snapshot, W: Write> Dump<'_, S, W> {
    fn all(&mut self) -> Result<(), S::Error> {
        self.print("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n")?;
        let mut tables = self.tables(&like_any("tbl_name", &self.patterns))?;
        let of_extensions = |table: &&Table| table.is_virtual && is_of_extension(&table.sql);
        let of_extensions: Vec<_> = tables
            .iter()
            .filter(of_extensions)
            .map(|at| at.name.clone())
            .collect();
        if !self.patterns.is_empty() && !of_extensions.is_empty() {
            self.patterns
                .extend(of_extensions.iter().map(|name| shadow_pattern(name)));
            tables = self.tables(&like_any("tbl_name", &self.patterns))?;
        }
        let wanted = like_any("tbl_name", &self.patterns);
        let virtuals = tables.iter().filter(|table| table.is_virtual);
        let inner: Vec<_> = virtuals.flat_map(|at| shadows(&at.name, &at.sql)).collect();
        tables.retain(|table| !inner.contains(&table.name));
        // A full-text index refers to its external content by rowid.
        let is_external = |at: &Table| at.module.map(Module::content) == Some(Content::External);
        let keeps_rowids = tables.iter().any(is_external);
        for table in &tables {
            let is_shadow = |owner: &String| is_named_as_shadow(&table.name, owner);
            if !table.is_virtual && (keeps_rowids || of_extensions.iter().any(is_shadow)) {
                self.table_with_rowids(table)?;
            } else {
                self.table(table)?;
            }
        }
        let counts = |table: &&Table| {
            tokens(&table.sql).any(|token| token.eq_ignore_ascii_case("AUTOINCREMENT"))
        };
        let counting = tables.iter().filter(counts);
        let counting: Vec<_> = counting
            .map(|at| text_literal(at.name.as_bytes()))
            .collect();
        if !counting.is_empty() {
            // It may be loaded beside other tables.
            let wanted = format!("name IN ({})", counting.join(","));
            self.print(&format!("DELETE FROM sqlite_sequence WHERE {wanted};\n"))?;
            self.rows("sqlite_sequence", &wanted)?;
        }
        // Not every sqlite3 has `sqlite_stat4`.
        let statistics = "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'";
        if !self.from.query(statistics)?.rows.is_empty() {
            self.print("ANALYZE sqlite_schema;\n")?;
            self.rows("sqlite_stat1", &like_any("tbl", &self.patterns))?;
        }
        for row in self.from.query(&OTHERS.replace("{wanted}", &wanted))?.rows {
            self.statement(text_in(&row, 0)?)?;
        }
        Ok(self.print("COMMIT;\n")?)
    }

    fn tables(&mut self, wanted: &str) -> Result<Vec<Table>, S::Error> {
        let mut tables = Vec::new();
        for row in self.from.query(&TABLES.replace("{wanted}", wanted))?.rows {
            let (sql, is_virtual) = (text_in(&row, 1)?, row[2] == Value::Integer(1));
            let name = text_in(&row, 0)?;
            tables.push(Table {
                name: name.to_owned(),
                sql: sql.to_owned(),
                is_virtual,
                module: is_virtual.then(|| Module::of(sql)).flatten(),
                is_bare: is_virtual && !self.can_be_made(name, sql)?,
            });
        }
        Ok(tables)
    }

    /// Whether the statement and the rows of a virtual table make it again. An index of external
    /// content may have other text than that content. A query fails if the module is missing.
    fn can_be_made(&mut self, name: &str, sql: &str) -> Result<bool, S::Error> {
        if is_of_extension(sql) || Module::of(sql).is_some_and(|it| it.content() != Content::Own) {
            return Ok(false);
        }
        let columns = format!("PRAGMA table_xinfo({})", quoted(name));
        match self.from.query(&columns) {
            Err(error) if S::is_lost(&error) => Err(error),
            answer => Ok(answer.is_ok_and(|answer| !answer.rows.is_empty())),
        }
    }

    fn table(&mut self, table: &Table) -> Result<(), S::Error> {
        let name = &table.name;
        if table.is_bare {
            return self.bare(table);
        }
        self.statement(&table.sql)?;
        if let Some(Module::Fts5(_)) = table.module {
            let (settings, name) = (quoted(&format!("{name}_config")), quoted(name));
            let from = format!("{settings} WHERE k <> 'version'");
            self.insert(&format!("{name}({name},rank)"), &["k", "v"], &from)?;
        }
        match table.module {
            Some(module @ (Module::Fts3(Content::Own) | Module::Fts5(Content::Own))) => {
                let mut columns = vec![module.rowid().to_owned()];
                columns.extend(self.columns(name, "hidden = 0")?);
                if let Some(Module::Fts3(_)) = table.module {
                    // The last hidden one, if the table has given it a name: the language.
                    let last = self.columns(name, "hidden = 1")?.pop();
                    columns.extend(last.filter(|name| name != "\"__langid\""));
                }
                let into = format!("{}({})", quoted(name), columns.join(","));
                self.insert(&into, &columns, &quoted(name))
            }
            Some(Module::Rtree { .. }) => self.rows(name, "true"),
            _ if table.is_virtual => Ok(()),
            _ => self.rows(name, "true"),
        }
    }

    /// A shadow table of an extension, which may refer to its rows by rowids that are no column.
    fn table_with_rowids(&mut self, table: &Table) -> Result<(), S::Error> {
        let (name, literal) = (quoted(&table.name), text_literal(table.name.as_bytes()));
        let has_rowids =
            format!("SELECT 1 FROM pragma_table_list({literal}) WHERE schema = 'main' AND NOT wr");
        if self.from.query(&has_rowids)?.rows.is_empty() {
            return self.table(table);
        }
        self.statement(&table.sql)?;
        let mut columns = self.columns(&table.name, "hidden = 0")?;
        columns.insert(0, "_rowid_".to_owned());
        self.insert(&format!("{name}({})", columns.join(",")), &columns, &name)
    }

    fn bare(&mut self, table: &Table) -> Result<(), S::Error> {
        // Loaders recognise this INSERT by its plain literals.
        let literal = |text: &String| format!("'{}'", text.replace('\'', "''"));
        let [name, sql] = [&table.name, &table.sql].map(literal);
        let end = match table.module.map(Module::content) {
            Some(Content::External) => ROWIDS_KEPT,
            _ => ";",
        };
        self.print(&format!(
            "PRAGMA writable_schema=ON;\n\
             INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
             VALUES('table',{name},{name},0,{sql}){end}\n"
        ))?;
        for shadow in shadows(&table.name, &table.sql) {
            let wanted = format!("name = {}", text_literal(shadow.as_bytes()));
            for shadow in self.tables(&wanted)? {
                self.table(&shadow)?;
            }
        }
        Ok(self.print("PRAGMA writable_schema=OFF;\n")?)
    }

    /// The rows of a table. An INSERT gives no values for generated columns.
    fn rows(&mut self, table: &str, wanted: &str) -> Result<(), S::Error> {
        let (columns, table) = (self.columns(table, "hidden = 0")?, quoted(table));
        self.insert(&table, &columns, &format!("{table} WHERE {wanted}"))
    }

    fn columns(&mut self, table: &str, wanted: &str) -> Result<Vec<String>, S::Error> {
        let table = text_literal(table.as_bytes());
        let sql = format!("SELECT name FROM pragma_table_xinfo({table}, 'main') WHERE {wanted}");
        let rows = self.from.query(&sql)?.rows;
        let names = rows.iter().map(|row| text_in(row, 0).map(quoted));
        Ok(names.collect::<io::Result<_>>()?)
    }

    /// An INSERT for each row that `from` has.
    fn insert(
        &mut self,
        into: &str,
        columns: &[impl AsRef<str>],
        from: &str,
    ) -> Result<(), S::Error> {
        let select = format!("SELECT {} FROM main.{from}", select_list(columns));
        let (out, encoding) = (&mut *self.out, self.encoding);
        self.from.query_each(&select, &mut |batch| {
            for row in &batch.rows {
                write!(out, "INSERT INTO {into} VALUES(")?;
                write_literals(out, row, columns.len(), encoding)?;
                out.write_all(b");\n")?;
            }
            Ok(())
        })
    }

    /// Writes a statement of the schema, which may end within a comment.
    fn statement(&mut self, sql: &str) -> io::Result<()> {
        let end = match all_tokens(sql).last().unwrap_or_default() {
            last if last.starts_with("--") => "\n",
            last if last.starts_with("/*") && !last[2..].ends_with("*/") => "*/",
            _ => "",
        };
        writeln!(self.out, "{sql}{end};")
    }

    fn print(&mut self, text: &str) -> io::Result<()> {
        self.out.write_all(text.as_bytes())
    }
}

/// A name or a statement of the schema.
fn text_in(row: &[Value], column: usize) -> io::Result<&str> {
    match row.get(column) {
        Some(Value::Text(text)) => Ok(text),
        _ => Err(io::Error::other(
            "a name or a statement in the schema is not valid UTF-8; `ringlite backup` copies such \
             a database unchanged",
        )),
    }
}

fn is_named_as_shadow(name: &str, owner: &str) -> bool {
    name.strip_prefix(owner)
        .is_some_and(|rest| rest.starts_with('_'))
}

/// The columns of a query that returns TEXT as its bytes, which no protocol changes.
///
/// An additional column has a digit for each value, 1 for a BLOB. A table that is too wide for that
/// appends [`TEXT_SUFFIX`] to TEXT instead, and returns a BLOB that has this suffix as a literal.
fn select_list(columns: &[impl AsRef<str>]) -> String {
    let has_digits = columns.len() < COLUMNS_MAX;
    let (suffix, bytes) = (HEXUPPER.encode(TEXT_SUFFIX), TEXT_SUFFIX.len());
    let value = |name: &str| {
        if has_digits {
            format!("iif(typeof({name}) = 'text', CAST({name} AS BLOB), {name})")
        } else {
            format!(
                "CASE typeof({name}) WHEN 'text' THEN CAST({name} || X'{suffix}' AS BLOB) \
             ELSE iif(substr({name}, -{bytes}) = X'{suffix}', quote({name}), {name}) END"
            )
        }
    };
    let mut list: Vec<_> = columns.iter().map(|name| value(name.as_ref())).collect();
    if has_digits {
        let digit = |name: &_| format!("(typeof({}) = 'blob')", AsRef::as_ref(name));
        let digits: Vec<_> = columns.iter().map(digit).collect();
        // SQLite limits the depth of an expression.
        let groups = digits
            .chunks(50)
            .map(|group| format!("({})", group.join("||")));
        list.push(format!("''||{}", groups.collect::<Vec<_>>().join("||")));
    }
    list.join(", ")
}

/// Writes the `count` values of a row of [`select_list`], separated by commas.
fn write_literals(
    out: &mut impl Write,
    row: &[Value],
    count: usize,
    encoding: Encoding,
) -> io::Result<()> {
    for (position, value) in row.iter().take(count).enumerate() {
        out.write_all(if position == 0 { b"" } else { b"," })?;
        match value {
            Value::Null => out.write_all(b"NULL"),
            Value::Integer(integer) => write!(out, "{integer}"),
            Value::Real(real) => out.write_all(real_literal(*real).as_bytes()),
            Value::Text(literal) => out.write_all(literal.as_bytes()),
            Value::Blob(bytes) => {
                let text = match row.get(count) {
                    Some(Value::Text(digits)) => {
                        (digits.as_bytes().get(position) != Some(&b'1')).then_some(&bytes[..])
                    }
                    _ => bytes.strip_suffix(TEXT_SUFFIX),
                };
                match text {
                    Some(text) => write_text(out, text, encoding),
                    None => write_blob(out, bytes),
                }
            }
        }?;
    }
    Ok(())
}

fn write_text(out: &mut impl Write, bytes: &[u8], encoding: Encoding) -> io::Result<()> {
    let literal = match encoding {
        Encoding::Utf8 => text_literal(bytes),
        Encoding::Utf16(unit) => {
            let units: Vec<_> = bytes.as_chunks().0.iter().copied().map(unit).collect();
            text_literal(String::from_utf16_lossy(&units).as_bytes())
        }
    };
    out.write_all(literal.as_bytes())
}

fn write_blob(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(b"X'")?;
    for chunk in bytes.chunks(HEX_CHUNK_BYTES) {
        out.write_all(HEXUPPER.encode(chunk).as_bytes())?;
    }
    out.write_all(b"'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_row_may_have_a_blob_of_more_than_half_the_size_limit() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let length = rusqlite::limits::Limit::SQLITE_LIMIT_LENGTH;
        connection.set_limit(length, 100_000).unwrap();
        let mut columns = vec!["NULL"; COLUMNS_MAX];
        columns[0] = "zeroblob(90000)";
        let select = format!("SELECT {}", select_list(&columns));
        let first = connection.query_row(&select, [], |row| row.get(0));
        assert_eq!(first, Ok(vec![0_u8; 90_000]));
    }

    /// What SQLite makes of the literals is the value again, with its type.
    #[test]
    fn every_value_comes_back() {
        let again = rusqlite::Connection::open_in_memory().unwrap();
        for (name, encoding, width) in [
            ("UTF-8", Encoding::Utf8, 1),
            ("UTF-8", Encoding::Utf8, COLUMNS_MAX),
            ("UTF-16be", Encoding::Utf16(u16::from_be_bytes), 1),
            ("UTF-16be", Encoding::Utf16(u16::from_be_bytes), COLUMNS_MAX),
        ] {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection.pragma_update(None, "encoding", name).unwrap();
            for value in [
                Value::Null,
                Value::Integer(i64::MIN),
                Value::Real(0.1 + 0.2),
                Value::Real(f64::MAX),
                Value::Real(f64::NEG_INFINITY),
                Value::Real(5e-324),
                Value::Real(3.0),
                Value::Text("it's\n\"ä\"".into()),
                Value::Text("a\0b".into()),
                Value::Text("a\r\nb\rc\nd".into()),
                Value::Text(String::new()),
                Value::Blob(vec![0, 255]),
                Value::Blob(Vec::new()),
                Value::Blob(vec![1]),
                Value::Blob([b"a", &TEXT_SUFFIX[..]].concat()),
                Value::Text(String::from_utf8(TEXT_SUFFIX.to_vec()).unwrap()),
            ] {
                let mut columns = vec!["NULL"; width];
                columns[0] = "?1";
                let select = format!("SELECT {}", select_list(&columns));
                let given = connection.query_row(&select, [&value], |row| {
                    let values = (0..).map_while(|column| row.get(column).ok());
                    Ok(values.collect::<Vec<Value>>())
                });
                let mut literal = b"SELECT ".to_vec();
                write_literals(&mut literal, &given.unwrap(), width, encoding).unwrap();
                let literal = String::from_utf8(literal).unwrap();
                assert!(!literal.contains("\r\n"), "{literal:?}");
                let back: Value = again.query_row(&literal, [], |row| row.get(0)).unwrap();
                assert_eq!(back, value, "{literal}");
            }
        }
    }
}
