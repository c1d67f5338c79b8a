//! The parameters of a statement.
//!
//! `sqlite3_clear_bindings` is avoided, because it forces a recompilation of every statement whose
//! plan may depend on a parameter, such as a join or a `LIMIT ?`. When one integer replaces
//! another, SQLite recompiles only if the plan can change. So numbers stay bound between runs.

use std::ffi::c_int;

use ringlite_types::{Error, Value};
use rusqlite::ffi;

use super::{Statement, text_at};

impl Statement {
    /// The values of its parameters, in order. Each is looked up in `named`, or else taken from
    /// `positional`.
    ///
    /// # Errors
    /// There are too few values.
    pub(crate) fn arrange(
        &self,
        positional: &mut impl Iterator<Item = Value>,
        named: &[(String, Value)],
    ) -> Result<Vec<Value>, Error> {
        let mut given = 0;
        let value = |position: c_int| {
            // SAFETY: the statement is live. The name is valid as long as it is, and is copied
            // here.
            let name = unsafe { text_at(ffi::sqlite3_bind_parameter_name(self.raw, position)) };
            let name = name.as_ref().and_then(|name| name.get(1..));
            let known = name.and_then(|name| named.iter().find(|(known, _)| known == name));
            let value = known.map(|(_, value)| value.clone());
            given += 1;
            value.or_else(|| positional.next()).ok_or(given - 1)
        };
        let count = c_int::try_from(self.parameters).unwrap_or(c_int::MAX);
        let values = (1..=count).map(value).collect::<Result<_, c_int>>();
        values.map_err(|given| {
            Error::misuse(
                ffi::SQLITE_RANGE,
                format!("not enough args to execute query: want {count} got {given}"),
            )
        })
    }

    /// Binds the parameters in order. Those without a value are NULL.
    pub(crate) fn bind(&mut self, values: &[Value]) -> Result<(), Error> {
        let missing = (self.parameters as usize).saturating_sub(values.len());
        let nulls = std::iter::repeat_n(&Value::Null, missing);
        self.free_bound_buffers();
        for (position, value) in (1..).zip(values.iter().chain(nulls)) {
            self.bind_at(position, value)?;
            if matches!(value, Value::Text(_) | Value::Blob(_)) {
                self.bound_buffers.push(position);
            }
        }
        Ok(())
    }

    fn bind_at(&self, position: c_int, value: &Value) -> Result<(), Error> {
        // SAFETY: the statement is live. SQLite copies text and blobs (SQLITE_TRANSIENT) before it
        // returns, and the lengths are those of the slices.
        let code = unsafe {
            match value {
                Value::Null => ffi::sqlite3_bind_null(self.raw, position),
                Value::Integer(value) => ffi::sqlite3_bind_int64(self.raw, position, *value),
                Value::Real(value) => ffi::sqlite3_bind_double(self.raw, position, *value),
                Value::Text(text) => ffi::sqlite3_bind_text64(
                    self.raw,
                    position,
                    text.as_ptr().cast(),
                    text.len() as u64,
                    ffi::SQLITE_TRANSIENT(),
                    ffi::SQLITE_UTF8 as u8,
                ),
                Value::Blob(blob) if blob.is_empty() => {
                    ffi::sqlite3_bind_zeroblob(self.raw, position, 0)
                }
                Value::Blob(blob) => ffi::sqlite3_bind_blob64(
                    self.raw,
                    position,
                    blob.as_ptr().cast(),
                    blob.len() as u64,
                    ffi::SQLITE_TRANSIENT(),
                ),
            }
        };
        self.check(code)
    }

    /// Frees SQLite's copies of TEXT and BLOB parameters, which can be large.
    pub(super) fn free_bound_buffers(&mut self) {
        for position in self.bound_buffers.drain(..) {
            // SAFETY: the statement is live.
            unsafe { ffi::sqlite3_bind_null(self.raw, position) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use rusqlite::Connection;

    use super::super::Step;
    use super::*;

    fn prepare(sql: &str) -> Statement {
        let connection = Rc::new(Connection::open_in_memory().unwrap());
        let schema = "CREATE TABLE a (id INTEGER PRIMARY KEY, n); CREATE TABLE b (id, name);
                      INSERT INTO a VALUES (2, 2), (3, 3); INSERT INTO b VALUES (2, 'x'), (3, 'x')";
        connection.execute_batch(schema).unwrap();
        Statement::prepare(&connection, sql).unwrap().0.unwrap()
    }

    fn count_rows(statement: &mut Statement, values: &[Value]) -> usize {
        statement.bind(values).unwrap();
        let mut rows = 0;
        while statement.step().unwrap() == Step::Row {
            rows += 1;
        }
        statement.reset().unwrap();
        rows
    }

    #[test]
    fn a_join_is_not_recompiled_for_each_run() {
        let mut join = prepare("SELECT 1 FROM a, b WHERE a.n = ? AND b.name = ? LIMIT ?");
        let values = |n, limit| {
            [
                Value::Integer(n),
                Value::Text("x".into()),
                Value::Integer(limit),
            ]
        };
        assert_eq!(count_rows(&mut join, &values(2, 5)), 2);
        let compilations = join.recompilations();
        assert_eq!(count_rows(&mut join, &values(3, 5)), 2);
        assert_eq!(count_rows(&mut join, &values(4, 5)), 0);
        assert_eq!(join.recompilations(), compilations);
        assert_eq!(count_rows(&mut join, &values(3, 1)), 1);
    }

    #[test]
    fn a_missing_parameter_is_null_whatever_the_last_run_bound() {
        let mut statement = prepare("SELECT 1 WHERE ?2 IS NULL");
        let values = [Value::Integer(1), Value::Integer(2)];
        assert_eq!(count_rows(&mut statement, &values), 0);
        assert_eq!(count_rows(&mut statement, &values[..1]), 1);
    }

    #[test]
    fn a_reset_frees_text_and_blob_parameters() {
        let mut statement = prepare("SELECT ?, ?");
        let values = [
            Value::Text("x".repeat(100_000)),
            Value::from(vec![7u8; 100_000]),
        ];
        count_rows(&mut statement, &values);
        assert!(statement.memory_bytes() < 100_000);
    }
}
