//! `.parameter`: values for the named parameters of statements.

use std::collections::BTreeMap;
use std::io::Write;

use ringlite_syntax::statement_kind::StatementText;
use ringlite_syntax::tokens::tokens;
use ringlite_types::Value;
use ringlite_wire::ClientError;

use super::command::CommandError;
use super::session::Session;
use crate::results::literal;
use crate::shell::statement_error::StatementError;

/// Each value, by its name with the prefix.
#[derive(Default)]
pub(super) struct Parameters(BTreeMap<String, Value>);

impl Parameters {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values for a statement. A parameter without one is NULL, and `?` goes by its number.
    pub(super) fn of(&self, sql: &str) -> Vec<Value> {
        let Some(Ok(text)) = (!self.is_empty()).then(|| StatementText::new(sql)) else {
            return Vec::new();
        };
        let value = |(name, number): (&Option<String>, usize)| {
            let name = name.clone().unwrap_or_else(|| format!("?{number}"));
            self.0.get(&name).cloned().unwrap_or(Value::Null)
        };
        text.parameters().iter().zip(1..).map(value).collect()
    }

    /// Runs the command; false if these are not its arguments.
    pub(super) fn command(
        &mut self,
        session: &mut Session,
        arguments: &[&str],
        out: &mut impl Write,
    ) -> Result<bool, CommandError> {
        match *arguments {
            ["init"] => {}
            ["clear"] => self.0.clear(),
            ["list"] => {
                for (name, value) in &self.0 {
                    writeln!(out, "{name} {}", literal(&session.style, value))?;
                }
            }
            ["unset", name] => drop(self.0.remove(name)),
            ["set", name, value] if is_name(name) => {
                self.0.insert(name.to_owned(), evaluated(session, value)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn is_name(name: &str) -> bool {
    name.len() > 1 && name.starts_with([':', '@', '$', '?']) && tokens(name).eq([name])
}

/// As in sqlite3, a value is an expression, and a text if it is none.
pub(super) fn evaluated(session: &mut Session, value: &str) -> Result<Value, CommandError> {
    let query = format!("SELECT ({value})");
    let found = match session.rows(&query) {
        Ok(answer) => answer.rows.concat().pop(),
        Err(error @ StatementError::Failed(ClientError::Failure { .. }))
            if error.is_of_statement() =>
        {
            None
        }
        Err(error) => return Err(error.into()),
    };
    Ok(found.unwrap_or_else(|| Value::Text(value.to_owned())))
}
