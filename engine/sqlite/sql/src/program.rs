//! The b-trees and virtual tables that a compiled statement opens, read from its bytecode.
//!
//! SQLite does not call the authorizer for every read: `JOIN ... USING`, for example, compares
//! columns that no expression names. The program cannot hide a read in this way.

use std::collections::{BTreeSet, HashSet};
use std::ffi::{CStr, c_int};
use std::sync::OnceLock;

use rusqlite::{Connection, ffi};

/// The number of the `temp` database in a program.
const TEMP: c_int = 1;
/// The root page of `sqlite_schema`, which every user of a database may read.
const SCHEMA_ROOT: c_int = 1;
/// The flag of `OpenWrite` that makes P2 a register rather than a root page.
const ROOT_IN_REGISTER: c_int = 0x10;
/// The number of instructions between two checks for an interrupt.
const CHECK_INSTRUCTIONS: u32 = 256;

/// A cursor on a b-tree.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Cursor {
    /// Triggers and foreign key actions are subprograms, with cursors of their own.
    subprogram: u32,
    number: c_int,
    root: c_int,
    database: c_int,
}

/// A `VACUUM`.
#[derive(Clone, Copy)]
pub(super) struct Vacuum {
    pub(super) database: c_int,
    pub(super) is_into: bool,
}

/// The objects that a program opens. Databases are numbered as by `sqlite3_db_name`.
#[derive(Default)]
pub(super) struct Program {
    read: HashSet<Cursor>,
    written: HashSet<Cursor>,
    /// The databases on which it begins a transaction.
    used: BTreeSet<c_int>,
    opens_virtual_table: bool,
    changes_virtual_table: bool,
    opens_dbstat: bool,
    pub(super) vacuum: Option<Vacuum>,
}

impl Program {
    /// Lists the program of a statement without running it. SQLite recompiles the statement first
    /// if it has expired, so that the next step runs the listed program.
    ///
    /// # Errors
    /// SQLite's code, with the message in the connection; `SQLITE_INTERRUPT` after `must_stop`.
    ///
    /// # Safety
    /// The statement must be live and reset. Afterwards it is in EXPLAIN mode, and the caller must
    /// reset it and restore its mode.
    pub(super) unsafe fn list(
        statement: *mut ffi::sqlite3_stmt,
        must_stop: impl Fn() -> bool,
    ) -> Result<Self, c_int> {
        // SAFETY: the caller guarantees that the statement is live and reset.
        match unsafe { ffi::sqlite3_stmt_explain(statement, 1) } {
            ffi::SQLITE_OK => {}
            code => return Err(code),
        }
        let mut program = Self::default();
        let (mut subprogram, mut count) = (0, 0_u32);
        loop {
            // SAFETY: the statement is live.
            match unsafe { ffi::sqlite3_step(statement) } {
                ffi::SQLITE_ROW => {}
                ffi::SQLITE_DONE => return Ok(program),
                code => return Err(code),
            }
            // SAFETY: the statement is live and on a row of EXPLAIN.
            unsafe { program.note(statement, &mut subprogram)? };
            count += 1;
            if count.is_multiple_of(CHECK_INSTRUCTIONS) && must_stop() {
                return Err(ffi::SQLITE_INTERRUPT);
            }
        }
    }

    /// # Safety
    /// The statement must be live and on a row of EXPLAIN.
    unsafe fn note(
        &mut self,
        statement: *mut ffi::sqlite3_stmt,
        subprogram: &mut u32,
    ) -> Result<(), c_int> {
        // SAFETY: the caller guarantees that there is a row.
        let number = |column| unsafe { ffi::sqlite3_column_int(statement, column) };
        // SAFETY: as above. The text is used before the next step.
        let text = |column| unsafe {
            let start = ffi::sqlite3_column_text(statement, column);
            if start.is_null() {
                Err(ffi::SQLITE_NOMEM)
            } else {
                Ok(CStr::from_ptr(start.cast()).to_bytes())
            }
        };
        *subprogram += u32::from(number(0) == 0);
        let cursor = || Cursor {
            subprogram: *subprogram,
            number: number(2),
            root: number(3),
            database: number(4),
        };
        match text(1)? {
            b"OpenRead" | b"ReopenIdx" if number(3) != SCHEMA_ROOT => {
                self.read.insert(cursor());
            }
            b"OpenWrite" if number(6) & ROOT_IN_REGISTER == 0 => {
                self.written.insert(cursor());
            }
            b"Transaction" => {
                self.used.insert(number(2));
            }
            b"Vacuum" => {
                self.vacuum = Some(Vacuum {
                    database: number(2),
                    is_into: number(3) != 0,
                });
            }
            b"VUpdate" | b"VCreate" | b"VDestroy" | b"VRename" => self.changes_virtual_table = true,
            // SAFETY: the operand is of a live statement.
            b"VOpen" => self.note_virtual_table(unsafe { module_of(text(5)?) }),
            _ => {}
        }
        Ok(())
    }

    fn note_virtual_table(&mut self, module: Option<usize>) {
        match module.zip(Modules::get()) {
            // It reads only its arguments.
            Some((module, known)) if module == known.json => {}
            Some((module, known)) if module != known.dbstat => self.opens_virtual_table = true,
            _ => self.opens_dbstat = true,
        }
    }

    /// Whether it may read any database of the connection. `dbstat` takes the database as a
    /// parameter, and temporary virtual tables such as `fts5vocab` may refer to any database.
    pub(super) fn reads_everywhere(&self) -> bool {
        self.opens_dbstat || self.uses_virtual_table() && self.used.contains(&TEMP)
    }

    /// Whether it begins a transaction on a database.
    pub(super) fn uses(&self, database: c_int) -> bool {
        self.used.contains(&database)
    }

    /// Whether it calls a module that may run statements of its own.
    pub(super) fn uses_virtual_table(&self) -> bool {
        self.opens_virtual_table || self.changes_virtual_table
    }

    /// Whether it reads a b-tree of a database.
    ///
    /// A cursor that is also opened for writing does not count. SQLite uses such cursors to find
    /// the rows of an UPDATE or DELETE and for AUTOINCREMENT, but never for a FROM clause.
    pub(super) fn reads_btree(&self, database: c_int) -> bool {
        let mut only_read = self.read.difference(&self.written);
        only_read.any(|cursor| cursor.database == database)
    }

    /// Whether it may read a virtual table of a database. The bytecode does not name the database
    /// of a virtual table, so this holds for every database that the program uses.
    pub(super) fn reads_virtual_table(&self, database: c_int) -> bool {
        self.opens_virtual_table && self.used.contains(&database)
    }
}

/// The addresses of built-in modules, which are static in SQLite. They identify a module whatever
/// the name of the table.
struct Modules {
    dbstat: usize,
    json: usize,
}

impl Modules {
    fn get() -> Option<&'static Self> {
        static MODULES: OnceLock<Modules> = OnceLock::new();
        if let Some(modules) = MODULES.get() {
            return Some(modules);
        }
        // Outside of the lock, because a run may pause whenever SQLite allocates.
        let connection = Connection::open_in_memory().ok()?;
        let found = Self {
            dbstat: Self::find(&connection, "dbstat")?,
            json: Self::find(&connection, "json_each('1')")?,
        };
        Some(MODULES.get_or_init(|| found))
    }

    fn find(connection: &Connection, table: &str) -> Option<usize> {
        let sql = format!("EXPLAIN SELECT 1 FROM {table}");
        let mut statement = connection.prepare(&sql).ok()?;
        let mut rows = statement.query([]).ok()?;
        while let Some(row) = rows.next().ok()? {
            if row.get_ref(1).ok()?.as_bytes().ok()? == b"VOpen" {
                // SAFETY: the operand is of a live statement.
                return unsafe { module_of(row.get_ref(5).ok()?.as_bytes().ok()?) };
            }
        }
        None
    }
}

/// The address of the module of a virtual table, which EXPLAIN shows as `vtab:ADDRESS`.
///
/// # Safety
/// `operand` must be P4 of a `VOpen` of a live statement.
unsafe fn module_of(operand: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(operand.strip_prefix(b"vtab:")?).ok()?;
    let address = usize::from_str_radix(digits, 16).ok()?;
    let table = std::ptr::with_exposed_provenance::<ffi::sqlite3_vtab>(address);
    // SAFETY: the statement holds a reference to the virtual table at this address.
    unsafe { table.as_ref() }.map(|table| table.pModule.addr())
}
