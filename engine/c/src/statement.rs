//! Prepared statements and parameter binding.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::sync::Arc;

use ringlite_bindings::{Error, Result, Value as Stored};
use ringlite_syntax::statement_kind::{StatementKind, StatementText};

use crate::boundary::{call, free, make, non_null, text};
use crate::connection::{Changes, Connection, Session};
use crate::rows::Rows;
use crate::value::Value;

/// A prepared statement of a connection, with its bound values. It remains valid across
/// transactions and leader changes: the node that runs it compiles and caches it.
#[derive(Debug)]
pub struct Statement {
    session: Arc<Session>,
    text: StatementText,
    values: Vec<Option<Stored>>,
}

impl Statement {
    fn values(&self) -> Result<Vec<Stored>> {
        let bound = |(number, value): (usize, &Option<Stored>)| {
            let missing = || format!("parameter {number} has no value: bind one first");
            value.clone().ok_or_else(|| Error::misuse(missing()))
        };
        (1..).zip(&self.values).map(bound).collect()
    }
}

/// Prepares one statement. An invalid SELECT, INSERT, UPDATE or DELETE fails here, and any other
/// invalid statement on its first run. Free it with ringlite_statement_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_prepare(
    connection: Option<&Connection>,
    sql: *const c_char,
    statement: Option<&mut MaybeUninit<Option<Box<Statement>>>>,
) -> c_int {
    make(statement, || {
        let session = Arc::clone(&non_null(connection, "connection")?.session);
        // SAFETY: the header requires a valid string.
        let text = StatementText::new(unsafe { text(sql, "sql") }?)?;
        let count = text.parameters().len();
        // Compiling any other kind of statement may already run it, as with a PRAGMA.
        if let StatementKind::Select | StatementKind::Insert | StatementKind::Change = text.kind() {
            let plan = StatementText::new(&format!("EXPLAIN QUERY PLAN {}", text.sql()))?;
            session.query(&plan, vec![Stored::Null; count])?;
        }
        Ok(Statement {
            session,
            text,
            values: vec![None; count],
        })
    })
}

/// Returns the number of parameters; 0 for NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_statement_parameter_count(statement: Option<&Statement>) -> usize {
    statement.map_or(0, |statement| statement.values.len())
}

/// Returns the number of a named parameter. The name includes its prefix, as in ":id". Returns 0 if
/// there is no such parameter, and for NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_statement_parameter_number(
    statement: Option<&Statement>,
    name: *const c_char,
) -> usize {
    // SAFETY: the header requires a valid string.
    let (Some(statement), Ok(name)) = (statement, unsafe { text(name, "name") }) else {
        return 0;
    };
    let mut names = statement.text.parameters().iter();
    let index = names.position(|known| known.as_deref() == Some(name));
    index.map_or(0, |index| index + 1)
}

/// Binds a copy of `value` to a parameter, counted from 1. It stays bound until it is replaced. No
/// other thread may use the statement during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_statement_bind(
    statement: Option<&mut Statement>,
    number: usize,
    value: Value,
) -> c_int {
    call(|| {
        let values = &mut non_null(statement, "statement")?.values;
        let count = values.len();
        let Some(slot) = values.get_mut(number.wrapping_sub(1)) else {
            return Err(Error::misuse(format!(
                "there is no parameter {number}: the statement has {count}, counted from 1"
            )));
        };
        // After a failed bind, the statement must not run with the previous value.
        *slot = None;
        // SAFETY: the header requires valid bytes.
        *slot = Some(unsafe { value.copy() }?);
        Ok(())
    })
}

/// Runs the statement like ringlite_execute. Every parameter must be bound. `changes` may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_statement_execute(
    statement: Option<&Statement>,
    changes: Option<&mut MaybeUninit<Changes>>,
) -> c_int {
    call(|| {
        let statement = non_null(statement, "statement")?;
        let values = statement.values()?;
        statement.session.execute(&statement.text, values, changes)
    })
}

/// Runs the statement like ringlite_query. Every parameter must be bound. Free the rows with
/// ringlite_rows_free.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_statement_query(
    statement: Option<&Statement>,
    rows: Option<&mut MaybeUninit<Option<Box<Rows>>>>,
) -> c_int {
    make(rows, || {
        let statement = non_null(statement, "statement")?;
        let values = statement.values()?;
        statement.session.query(&statement.text, values)
    })
}

/// Frees a statement and its bound values.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_statement_free(statement: Option<Box<Statement>>) {
    free(statement);
}
