//! The virtual tables of a dump of sqlite3, made without writing the schema by hand.
//!
//! Such a dump inserts the statement of a virtual table into `sqlite_schema`, and fills the plain
//! tables that it consists of. A node allows neither for a virtual table that exists. So the
//! statement is kept back here, and those tables are loaded as any others. At the end the rows are
//! taken out of them, they are dropped, and the virtual table is created and filled.

use ringlite_replica::rows::Value;

use super::ShellError;
use super::session::{Session, StatementError};
use crate::client::literal::{quoted, text_literal};
use crate::client::tokens::{tokens, unquoted};
use crate::client::virtual_table::{Content, Module, shadows, sizes};

/// Copies of the tables that are dropped: the rows, and the settings or the leaves of a tree.
const ROWS: &str = "temp.ringlite_rows";
const MORE: &str = "temp.ringlite_more";

/// So many leaves of an R-tree are read at once. Each has up to 51 rows.
const LEAVES: usize = 16;

/// What a script has kept back.
#[derive(Default)]
pub(super) struct VirtualTables {
    /// Whether it believes that it may write the schema.
    is_writable: bool,
    /// The name and the statement of each.
    waiting: Vec<(String, String)>,
}

impl VirtualTables {
    /// Whether an INSERT may be one that [`VirtualTables::takes`].
    pub(super) fn is_about_schema(&self, sql: &str) -> bool {
        let is_schema = |name| matches!(name, "sqlite_schema" | "sqlite_master");
        self.is_writable && tokens(sql).nth(2).is_some_and(is_schema)
    }

    /// Looks at the next statement of a transaction; true if it is not to be run.
    pub(super) fn takes(&mut self, session: &mut Session, sql: &str) -> Result<bool, ShellError> {
        if !session.in_transaction() {
            *self = Self::default();
            return Ok(false);
        }
        let start: Vec<_> = tokens(sql).take(6).collect();
        match start.join(" ").to_ascii_uppercase().as_str() {
            "PRAGMA WRITABLE_SCHEMA = ON ;" => self.is_writable = true,
            "PRAGMA WRITABLE_SCHEMA = OFF ;" if self.is_writable => self.is_writable = false,
            // SQLite has made it with the first table that needs it. That may have been dropped.
            "CREATE TABLE IF NOT EXISTS SQLITE_SEQUENCE" if self.is_writable => {}
            "DELETE FROM SQLITE_SEQUENCE ;" => {
                let is_there = "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'";
                return Ok(session
                    .rows(is_there)
                    .is_ok_and(|found| found.rows.is_empty()));
            }
            "COMMIT ;" | "COMMIT" | "COMMIT TRANSACTION ;" | "END ;" | "END TRANSACTION ;" => {
                for (name, sql) in std::mem::take(self).waiting {
                    create(session, &name, &sql)?;
                }
                return Ok(false);
            }
            _ if self.is_about_schema(sql) => {
                let texts = tokens(sql).filter(|token| token.starts_with('\''));
                match texts.map(unquoted).collect::<Vec<_>>().as_slice() {
                    [_, name, _, sql] if sql.starts_with("CREATE VIRTUAL TABLE ") => {
                        self.waiting.push((name.clone(), sql.clone()));
                    }
                    _ => return Ok(false),
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn create(session: &mut Session, name: &str, sql: &str) -> Result<(), ShellError> {
    let refused = |why: &dyn std::fmt::Display| {
        ShellError::NotLoadable(format!("the virtual table {name} cannot be made: {why}"))
    };
    let Some(module) = Module::of(sql) else {
        return session.execute(sql).map_err(|error| refused(&error));
    };
    if module.content() == Content::None {
        return Err(refused(
            &"the dump has no rows from which its index follows",
        ));
    }
    let count = |session: &mut Session| match sizes(name, sql) {
        Some(sizes) => session
            .rows(&format!("SELECT count(*) FROM {}", quoted(&sizes)))
            .map(Some),
        None => Ok(None),
    };
    let mut make = || {
        let before = count(session)?;
        Table { name, module }.make(session, sql)?;
        Ok(count(session)? == before)
    };
    match make().map_err(|error: StatementError| refused(&error))? {
        true => Ok(()),
        false => Err(refused(&"its index does not have all rows of its content")),
    }
}

struct Table<'a> {
    name: &'a str,
    module: Module,
}

impl Table<'_> {
    fn shadow(&self, ending: &str) -> String {
        format!("main.{}", quoted(&format!("{}_{ending}", self.name)))
    }

    fn make(&self, session: &mut Session, sql: &str) -> Result<(), StatementError> {
        let mut copy = |to, from: String| {
            session.execute(&format!("CREATE TABLE {to} AS SELECT * FROM {from}"))
        };
        match self.module {
            Module::Rtree { .. } => {
                let (rows, nodes) = (self.shadow("rowid"), self.shadow("node"));
                copy(
                    MORE,
                    format!("{nodes} WHERE nodeno IN (SELECT nodeno FROM {rows})"),
                )?;
                copy(ROWS, rows)?;
            }
            Module::Fts3(content) | Module::Fts5(content) => {
                if matches!(self.module, Module::Fts5(_)) {
                    copy(MORE, self.shadow("config") + " WHERE k <> 'version'")?;
                }
                if content == Content::Own {
                    copy(ROWS, self.shadow("content"))?;
                }
            }
        }
        for shadow in shadows(self.name, sql) {
            session.execute(&format!("DROP TABLE IF EXISTS main.{}", quoted(&shadow)))?;
        }
        session.execute(sql)?;
        match self.module {
            Module::Rtree { has_reals } => self.fill_tree(session, has_reals)?,
            _ => self.fill_index(session)?,
        }
        session.execute_all(&format!(
            "DROP TABLE IF EXISTS {ROWS}; DROP TABLE IF EXISTS {MORE}"
        ))
    }

    fn fill_index(&self, session: &mut Session) -> Result<(), StatementError> {
        let name = quoted(self.name);
        if matches!(self.module, Module::Fts5(_)) {
            session.execute(&format!(
                "INSERT INTO {name}({name}, rank) SELECT * FROM {MORE}"
            ))?;
        }
        if self.module.content() == Content::External {
            return session.execute(&format!("INSERT INTO {name}({name}) VALUES ('rebuild')"));
        }
        let mut names = vec![self.module.rowid().to_owned()];
        names.extend(columns(session, self.name, "hidden = 0")?);
        if matches!(self.module, Module::Fts3(_))
            && columns(session, "ringlite_rows", "true")?.len() > names.len()
        {
            // The language of each row, for which the last hidden column is.
            names.extend(columns(session, self.name, "hidden = 1")?.pop());
        }
        session.execute(&format!(
            "INSERT INTO {name}({}) SELECT * FROM {ROWS}",
            names.join(",")
        ))
    }

    /// Coordinates stand in the leaves alone, and other columns beside the number of a row's leaf.
    fn fill_tree(&self, session: &mut Session, has_reals: bool) -> Result<(), StatementError> {
        let others = columns(session, "ringlite_rows", "cid > 1")?;
        let width = columns(session, self.name, "true")?
            .len()
            .saturating_sub(others.len());
        session.execute(&format!(
            "CREATE INDEX {ROWS}_by_id ON ringlite_rows (\"rowid\")"
        ))?;
        let others: String = others.iter().map(|name| format!(", {name}")).collect();
        let row = format!("({})", vec!["?"; width].join(","));
        for first in (1..).step_by(LEAVES) {
            session.stop.check()?;
            let next = format!("SELECT data FROM {MORE} WHERE rowid >= {first} LIMIT {LEAVES}");
            let leaves = session.rows(&next)?.rows.concat();
            let cells = |leaf| leaf_values(leaf, width, has_reals);
            let values: Vec<_> = leaves.iter().flat_map(cells).collect();
            if values.is_empty() {
                break;
            }
            let insert = format!(
                "INSERT INTO {} SELECT v.*{others} FROM (VALUES {}) AS v \
                 CROSS JOIN {ROWS} AS r ON r.\"rowid\" = v.column1",
                quoted(self.name),
                vec![row.as_str(); values.len() / width].join(",")
            );
            session.ask_once(|client| client.execute(&insert, &values))?;
        }
        Ok(())
    }
}

/// The quoted names of those columns of a table that meet a condition.
fn columns(
    session: &mut Session,
    table: &str,
    wanted: &str,
) -> Result<Vec<String>, StatementError> {
    let table = text_literal(table.as_bytes());
    let names = format!("SELECT name FROM pragma_table_xinfo({table}) WHERE {wanted}");
    let name = |value| match value {
        Value::Text(name) => Some(quoted(&name)),
        _ => None,
    };
    Ok(session
        .rows(&names)?
        .rows
        .concat()
        .into_iter()
        .filter_map(name)
        .collect())
}

/// The values of a leaf's rows, of which each has `width`.
///
/// As SQLite's `rtree.c` lays it out, in big-endian: two bytes of depth, two for the number of
/// rows, and for each row an id of eight bytes and coordinates of four.
fn leaf_values(leaf: &Value, width: usize, has_reals: bool) -> Vec<Value> {
    let Value::Blob(leaf) = leaf else {
        return Vec::new();
    };
    let Some(([_, _, high, low], rows)) = leaf.split_first_chunk() else {
        return Vec::new();
    };
    let count = usize::from(u16::from_be_bytes([*high, *low]));
    let rows = rows.chunks_exact(4 * width.max(1) + 4).take(count);
    let coordinate = |bytes: &[u8; 4]| match has_reals {
        true => Value::Real(f32::from_be_bytes(*bytes).into()),
        false => Value::Integer(i32::from_be_bytes(*bytes).into()),
    };
    let mut values = Vec::new();
    for (id, coordinates) in rows.filter_map(<[u8]>::split_first_chunk) {
        values.push(Value::Integer(i64::from_be_bytes(*id)));
        values.extend(coordinates.as_chunks().0.iter().map(coordinate));
    }
    values
}
