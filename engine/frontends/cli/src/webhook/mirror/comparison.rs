//! Replaces the mirror's rows with those that the database had at a position in its stream.
//!
//! Only the current rows can be read. But the first later change of a row has its earlier state,
//! so those changes are read first, and take precedence over the copy.

use std::collections::BTreeMap;

use ringlite_changes::Change;
use ringlite_syntax::table_change::TableChange;
use rusqlite::params;

use super::super::event::Row;
use super::super::failure::Result;
use super::{Mirror, ROW_COLUMNS, Sink, derived, read_row};

/// The state at the position of a table whose definition has changed since.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Earlier {
    Absent,
    /// Schema changes cannot be undone, so the mirror keeps what it has.
    Unknown,
}

/// It runs within a transaction of the mirror, and collects the rows in the table `wanted`.
pub(in super::super) struct Comparison<'a> {
    mirror: &'a mut Mirror,
    tables: BTreeMap<i64, Earlier>,
}

impl<'a> Comparison<'a> {
    pub(in super::super) fn new(mirror: &'a mut Mirror) -> Result<Self> {
        mirror.execute(&format!("CREATE TABLE wanted {ROW_COLUMNS}"), [])?;
        let tables = BTreeMap::new();
        Ok(Self { mirror, tables })
    }

    /// Takes the changes after the position, in order.
    pub(in super::super) fn undo(&mut self, change: &Change) -> Result<()> {
        match change {
            Change::Row { table, old, new } => {
                let (name, layout) = (
                    self.mirror.name_id(&table.name)?,
                    self.mirror.layout_of(table),
                );
                if let Some(old) = old {
                    self.want(name, &Row::new(&layout, old))?;
                }
                if let Some(new) = new {
                    let absent = "INSERT OR IGNORE INTO wanted (name, key) VALUES (?, ?)";
                    (self.mirror).execute(absent, params![name, Row::new(&layout, new).key()])?;
                }
                Ok(())
            }
            Change::Schema { table, sql } => match TableChange::parse(sql) {
                None => Ok(()),
                Some(TableChange::Create) => self.note(table, Earlier::Absent),
                Some(TableChange::Rename(name)) => {
                    self.note(table, Earlier::Unknown)?;
                    self.note(&name, Earlier::Absent)
                }
                Some(_) => self.note(table, Earlier::Unknown),
            },
        }
    }

    /// Takes the changes of a copy that is not newer than the last change given to `undo`.
    pub(in super::super) fn add(&mut self, change: &Change) -> Result<()> {
        let Change::Row {
            table,
            new: Some(new),
            ..
        } = change
        else {
            return Ok(());
        };
        let row = Row::new(&self.mirror.layout_of(table), new);
        let name = self.mirror.name_id(&table.name)?;
        self.want(name, &row)
    }

    fn want(&mut self, name: i64, row: &Row) -> Result<()> {
        if self.tables.contains_key(&name) {
            return Ok(());
        }
        (self.mirror).insert(
            "INSERT OR IGNORE INTO wanted VALUES (?, ?, ?, ?, ?)",
            name,
            row,
        )
    }

    fn note(&mut self, table: &str, earlier: Earlier) -> Result<()> {
        let name = self.mirror.name_id(table)?;
        self.tables.entry(name).or_insert(earlier);
        Ok(())
    }

    /// Passes on the differences, and replaces the rows. Returns whether all tables were known.
    pub(in super::super) fn finish(self, sink: Option<Sink<'_>>) -> Result<bool> {
        let mirror = &*self.mirror;
        mirror.execute("DELETE FROM wanted WHERE layout IS NULL", [])?;
        for (name, _) in self.tables.iter().filter(|it| *it.1 == Earlier::Unknown) {
            mirror.execute("DELETE FROM wanted WHERE name = ?", [name])?;
            mirror.execute(
                "INSERT INTO wanted SELECT * FROM rows WHERE name = ?",
                [name],
            )?;
        }
        if let Some(sink) = sink {
            // Deletions come first, since a new row may reuse a rowid or a unique value.
            self.differences(
                "rows old LEFT JOIN wanted new",
                "new.key IS NULL",
                "old",
                sink,
            )?;
            let differs = "old.layout IS NOT new.layout OR old.json IS NOT new.json";
            self.differences("wanted new LEFT JOIN rows old", differs, "new", sink)?;
        }
        (mirror.connection).execute_batch("DROP TABLE rows; ALTER TABLE wanted RENAME TO rows")?;
        Ok(self.tables.values().all(|it| *it == Earlier::Absent))
    }

    /// A row whose rowid has changed counts as deleted and inserted. The order is that of an index,
    /// so SQLite does not sort.
    fn differences(&self, join: &str, condition: &str, outer: &str, sink: Sink<'_>) -> Result<()> {
        let text = |id: &str| format!("(SELECT text FROM texts WHERE id = {id})");
        let (name, old, new) = (
            text(&format!("{outer}.name")),
            text("old.layout"),
            text("new.layout"),
        );
        let mut select = self.mirror.connection.prepare(&format!(
            "SELECT {name}, {old}, old.row_id, old.json, {new}, new.row_id, new.json FROM {join}
             ON old.name = new.name AND old.key = new.key AND old.row_id IS new.row_id
             WHERE {condition} ORDER BY {outer}.name, {outer}.key"
        ))?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            let (table, old, new) = (
                row.get::<_, String>(0)?,
                read_row(row, 1)?,
                read_row(row, 4)?,
            );
            sink(derived(&table, old.as_ref(), new.as_ref()))?;
        }
        Ok(())
    }
}
