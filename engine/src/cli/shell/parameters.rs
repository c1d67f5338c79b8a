//! `.parameter`: values for the named parameters of statements.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Write;

use ringlite_replica::rows::Value;

use super::command::CommandError;
use super::session::Session;
use crate::client::literal::text_literal;
use crate::client::tokens::{all_tokens, tokens};

/// The literal of each value, by its name with the prefix.
#[derive(Default)]
pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// The statement with the values in the places of their names: reads below `linearizable` take
    /// no parameters. A parameter without a value stays, and is NULL.
    pub(super) fn put_into<'a>(&self, sql: &'a str) -> Cow<'a, str> {
        if self.0.is_empty() {
            return sql.into();
        }
        let with_value = |token| match self.0.get(token) {
            Some(literal) => Cow::Owned(format!("({literal})")),
            None => Cow::Borrowed(token),
        };
        all_tokens(sql).map(with_value).collect::<String>().into()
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
                for (name, literal) in &self.0 {
                    writeln!(out, "{name} {literal}")?;
                }
            }
            ["unset", name] => drop(self.0.remove(name)),
            ["set", name, value] if is_name(name) => {
                self.0.insert(name.to_owned(), literal(session, value)?);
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
fn literal(session: &mut Session, value: &str) -> Result<String, CommandError> {
    match session.rows(&format!("SELECT quote(({value}))")) {
        Ok(answer) => match answer.rows.concat().pop() {
            Some(Value::Text(literal)) => Ok(literal),
            _ => Ok(text_literal(value.as_bytes())),
        },
        Err(error) if error.is_of_statement() => Ok(text_literal(value.as_bytes())),
        Err(error) => Err(error.into()),
    }
}
