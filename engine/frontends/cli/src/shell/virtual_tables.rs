//! Creates the virtual tables of a dump, whose shadow tables have been loaded as ordinary tables.
//!
//! Full-text indexes and R-trees are rebuilt: their rows are copied out of the shadow tables, these
//! are dropped, and the virtual table is created and filled. That needs no special permission. Any
//! other virtual table adopts its shadow tables as they are. So does an index of external content
//! if the user may, because it need not have the same text as its content.

use ringlite_syntax::dump_load::VirtualTable;
use ringlite_syntax::literal::{like_any, quoted, text_literal};
use ringlite_syntax::virtual_table::{Content, Module, shadow_pattern, shadows, sizes};
use ringlite_types::Value;

use super::ShellError;
use super::session::Session;
use crate::shell::statement_error::StatementError;

/// Copies of the tables that are dropped: the rows, and the settings or the leaves of a tree.
const ROWS: &str = "temp.ringlite_rows";
const MORE: &str = "temp.ringlite_more";

/// So many leaves of an R-tree are read at once. Each has up to 51 rows.
const LEAVES: usize = 16;

const SAVEPOINT: &str = "ringlite_rebuild";

pub(super) fn create(session: &mut Session, table: &VirtualTable) -> Result<(), ShellError> {
    let mut create = || {
        if !adopt_external(session, table)? && !rebuild(session, table)? {
            session.execute(&table.adoption())?;
        }
        Ok(())
    };
    create().map_err(|error: StatementError| {
        let name = &table.name;
        ShellError::NotLoadable(format!("cannot create the virtual table {name}: {error}"))
    })
}

/// Returns false, and changes nothing, unless it is an index of external content that this session
/// can adopt.
fn adopt_external(session: &mut Session, table: &VirtualTable) -> Result<bool, StatementError> {
    let is_external = Module::of(&table.sql).map(Module::content) == Some(Content::External);
    // Only the table of sizes can show that the dump has renumbered the content.
    let is_checkable = table.keeps_rowids || sizes(&table.name, &table.sql).is_some();
    let adopt = |session: &mut Session| session.execute(&table.adoption()).map(|()| true);
    let is_adopted = is_external && is_checkable && succeeds(session, adopt)?;
    if let Some(sql) = table.rebuilding().filter(|_| is_adopted) {
        succeeds(session, |session| session.execute(&sql).map(|()| true))?;
    }
    Ok(is_adopted)
}

/// Returns false, and changes nothing, if its rows would not give the same table.
fn rebuild(session: &mut Session, table: &VirtualTable) -> Result<bool, StatementError> {
    let VirtualTable { name, sql, .. } = table;
    let module = match Module::of(sql) {
        Some(module) if module.content() != Content::None => module,
        Some(_) => return Ok(false),
        None if !session.rows(&possible_shadows(name))?.rows.is_empty() => return Ok(false),
        // It stores nothing in the database.
        None => return succeeds(session, |session| session.execute(sql).map(|()| true)),
    };
    let count = |session: &mut Session| {
        let query = |sizes: String| format!("SELECT count(*) FROM {}", quoted(&sizes));
        sizes(name, sql)
            .map(|sizes| session.rows(&query(sizes)))
            .transpose()
    };
    succeeds(session, |session| {
        let before = count(session)?;
        Table { name, module }.make(session, sql)?;
        // An index may cover only some rows of its external content.
        Ok(count(session)? == before)
    })
}

/// Runs `work`, and undoes it unless it returns true.
fn succeeds(
    session: &mut Session,
    work: impl FnOnce(&mut Session) -> Result<bool, StatementError>,
) -> Result<bool, StatementError> {
    session.execute(&format!("SAVEPOINT {SAVEPOINT}"))?;
    let is_done = match work(session) {
        Err(error) if error.is_of_statement() => false,
        done => done?,
    };
    if !is_done {
        session.execute(&format!("ROLLBACK TO {SAVEPOINT}"))?;
    }
    session.execute(&format!("RELEASE {SAVEPOINT}"))?;
    Ok(is_done)
}

/// A query for the tables that are named like shadow tables of this one.
fn possible_shadows(name: &str) -> String {
    let named = like_any("name", &[shadow_pattern(name)]);
    format!("SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND {named} LIMIT 1")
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
        session.execute(&format!("DROP TABLE IF EXISTS {ROWS}"))?;
        session.execute(&format!("DROP TABLE IF EXISTS {MORE}"))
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
            session.write_until_stopped(insert, values)?;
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
    let coordinate = |bytes: &[u8; 4]| {
        if has_reals {
            Value::Real(f32::from_be_bytes(*bytes).into())
        } else {
            Value::Integer(i32::from_be_bytes(*bytes).into())
        }
    };
    let mut values = Vec::new();
    for (id, coordinates) in rows.filter_map(<[u8]>::split_first_chunk) {
        values.push(Value::Integer(i64::from_be_bytes(*id)));
        values.extend(coordinates.as_chunks().0.iter().map(coordinate));
    }
    values
}
