//! A statement with its values, and what has become of it.

use std::collections::HashMap;
use std::sync::Arc;

use ringlite_runtime::executor;
use ringlite_sql::memory::{BatchMemory, Reservation};
use ringlite_syntax::statement_kind::{StatementKind, StatementText};
use ringlite_syntax::statement_text::{ends_transaction, first_keyword, is_script};
use ringlite_syntax::tokens::{is_one_of, tokens};
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Error, Nanoseconds, PackedRows, StatementResult, Value,
};

use super::errors::Problem;
use super::request::{NamedArgument, Statement};
use crate::queries::LARGE_BODY_BYTES;

/// A longer text is scanned on another thread. Even a small request can name a long stored one.
pub(super) const LONG_SQL_BYTES: usize = 32 << 10;

pub(super) type Outcome = Result<Output, Problem>;

pub(super) struct Output {
    pub(super) rows: Option<Box<PackedRows>>,
    pub(super) wants_rows: bool,
    pub(super) changes: u64,
    /// `None` unless it has inserted a row.
    pub(super) rowid: Option<i64>,
    pub(super) time: Nanoseconds,
}

/// What a statement acts on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// It reads or writes rows.
    Rows,
    /// CREATE, ALTER or DROP.
    Schema,
    Pragma,
    /// It begins a transaction that may write.
    Begin,
    /// Any statements but those that control transactions.
    Script,
    Other,
}

/// A statement or script with its values, in the form that a shard runs.
pub(super) struct Prepared {
    pub(super) statements: Arc<[BatchStatement]>,
    usage: BatchUse,
    pub(super) kind: StatementKind,
    pub(super) scope: Scope,
    has_returning: bool,
    pub(super) begins_read_only: bool,
}

impl Prepared {
    pub(super) async fn new(sql: &Arc<str>, statement: &Statement) -> Result<Self, Problem> {
        use StatementKind::{Change, Insert, Select};
        let text = classify(sql).await?;
        let keyword = first_keyword(text.sql());
        let starts_with = |keywords| is_one_of(keyword, keywords);
        let begins_read_only = starts_with(&["BEGIN"][..]) && begins_read_only(sql);
        Ok(Self {
            statements: Arc::new([BatchStatement {
                sql: if begins_read_only {
                    "BEGIN".into()
                } else {
                    Arc::clone(sql)
                },
                parameters: arrange(text.parameters(), statement)?,
                ..BatchStatement::default()
            }]),
            usage: match statement.want_rows {
                Some(false) => BatchUse::Execute,
                _ => BatchUse::Both,
            },
            kind: text.kind(),
            scope: match text.kind() {
                Select | Insert | Change => Scope::Rows,
                _ if starts_with(&["CREATE", "ALTER", "DROP"]) => Scope::Schema,
                _ if starts_with(&["PRAGMA"]) => Scope::Pragma,
                _ if starts_with(&["BEGIN"]) && !begins_read_only => Scope::Begin,
                _ => Scope::Other,
            },
            has_returning: text.has_returning(),
            begins_read_only,
        })
    }

    /// Statements of a `sequence`, of which none controls a transaction.
    pub(super) fn script(sql: Arc<str>) -> Self {
        Self {
            scope: Scope::Script,
            ..Self::without_values(sql, BatchUse::Execute)
        }
    }

    pub(super) fn without_values(sql: Arc<str>, usage: BatchUse) -> Self {
        let statement = BatchStatement {
            sql,
            ..BatchStatement::default()
        };
        Self {
            statements: Arc::new([statement]),
            usage,
            kind: StatementKind::Other,
            scope: Scope::Other,
            has_returning: false,
            begins_read_only: false,
        }
    }

    pub(super) fn begins(&self) -> bool {
        self.scope == Scope::Begin || self.begins_read_only
    }

    /// Whether it is a valid `COMMIT`, or `ROLLBACK` of the whole transaction.
    pub(super) fn ends(&self) -> bool {
        matches!(self.kind, StatementKind::Commit | StatementKind::Rollback)
            && ends_transaction(&self.statements[0].sql)
    }

    pub(super) fn commits(&self) -> bool {
        self.kind == StatementKind::Commit && self.ends()
    }

    pub(super) fn is_savepoint(&self) -> bool {
        self.scope == Scope::Other
            && is_one_of(first_keyword(&self.statements[0].sql), &["SAVEPOINT"])
    }

    /// Whether it is `BEGIN IMMEDIATE` or `BEGIN EXCLUSIVE`.
    pub(super) fn begins_with_lock(&self) -> bool {
        let mut words = tokens(&self.statements[0].sql).filter(|token| *token != ";");
        self.scope == Scope::Begin
            && (words.nth(1)).is_some_and(|word| is_one_of(word, &["IMMEDIATE", "EXCLUSIVE"]))
    }

    /// Whether it is `BEGIN [DEFERRED] [TRANSACTION]`, which reads nothing and takes no lock.
    pub(super) fn is_plain_begin(&self) -> bool {
        let mut words = tokens(&self.statements[0].sql)
            .filter(|token| *token != ";")
            .peekable();
        self.scope == Scope::Begin && {
            for optional in ["BEGIN", "DEFERRED", "TRANSACTION"] {
                words.next_if(|word| word.eq_ignore_ascii_case(optional));
            }
            words.next().is_none()
        }
    }

    /// Whether the shard has to return or discard its rows. `None` if that makes no difference.
    pub(super) fn usage_of_rows(&self) -> Option<BatchUse> {
        (self.kind == StatementKind::Select || self.scope == Scope::Script).then_some(self.usage)
    }

    /// Its statement, for a longer batch. Only the text stays here.
    pub(super) fn take(&mut self) -> BatchStatement {
        let own = &mut Arc::make_mut(&mut self.statements)[0];
        BatchStatement {
            parameters: std::mem::take(&mut own.parameters),
            ..own.clone()
        }
    }

    /// Whether a pooled session can run it if its stream ends with it.
    pub(super) fn needs_no_stream(&self) -> bool {
        matches!(self.scope, Scope::Rows | Scope::Schema | Scope::Pragma)
    }

    /// Its batch, and the memory of that batch's result. Its request already has `request_bytes`.
    pub(super) fn batch(&self, request_bytes: usize) -> (Batch, Arc<BatchMemory>) {
        let memory = Arc::new(BatchMemory::new(request_bytes, Reservation::default()));
        let batch = Batch {
            meter: Some(Arc::clone(&memory) as _),
            keeps_columns: true,
            ..Batch::new(Arc::clone(&self.statements), self.usage)
        };
        (batch, memory)
    }

    pub(super) fn outcome(
        &self,
        (answer, time): (StatementResult, Nanoseconds),
        report: impl FnOnce(&Error),
    ) -> Outcome {
        let (changes, rowid, rows) = match answer {
            StatementResult::Executed(counts) => (counts.changes, counts.last_insert_rowid, None),
            StatementResult::Rows(rows) if self.has_returning => {
                (rows.row_count(), rows.last_insert_rowid, Some(rows))
            }
            StatementResult::Rows(rows) => (0, 0, Some(rows)),
            StatementResult::Failed(error) => {
                report(&error);
                return Err(error.into());
            }
        };
        let has_inserted = self.kind == StatementKind::Insert && changes > 0;
        Ok(Output {
            rows,
            wants_rows: self.usage != BatchUse::Execute,
            changes,
            rowid: has_inserted
                .then_some(rowid)
                .filter(|at| *at != 0 || self.sets_rowid()),
            time,
        })
    }

    /// Whether a rowid of 0 is the INSERT's own, rather than that of a new session. An upsert may
    /// only have updated, and the record of a write does not keep the rowid with its rows.
    fn sets_rowid(&self) -> bool {
        let sql = &self.statements[0].sql;
        !self.has_returning
            && sql.len() <= LARGE_BODY_BYTES
            && !tokens(sql).any(|token| is_one_of(token, &["UPDATE"]))
    }
}

pub(super) async fn classify(sql: &Arc<str>) -> Result<StatementText, Problem> {
    let (is_long, sql) = (sql.len() > LONG_SQL_BYTES, Arc::clone(sql));
    let classify = move || {
        StatementText::new(&sql).map_err(|error| match tokens(&sql).find(|token| *token != ";") {
            None => Problem::new("SQL_NO_STATEMENT", error.to_string()),
            Some(_) if is_script(&sql) => Problem::new("SQL_MANY_STATEMENTS", error.to_string()),
            Some(_) => error.into(),
        })
    };
    if is_long {
        executor::unblock(classify).await
    } else {
        classify()
    }
}

/// Whether it is libSQL's `BEGIN [TRANSACTION] READONLY`.
pub(super) fn begins_read_only(sql: &str) -> bool {
    let words = tokens(sql).filter(|token| !is_one_of(token, &["TRANSACTION", ";"]));
    is_one_of(first_keyword(sql), &["BEGIN"])
        && words.map(str::to_ascii_uppercase).eq(["BEGIN", "READONLY"])
}

/// The values for parameters with these names.
fn arrange(names: &[Option<String>], statement: &Statement) -> Result<Vec<Value>, Problem> {
    let invalid = |message: String| Problem::new("ARGS_INVALID", message);
    let positional = statement.args.as_deref().unwrap_or_default();
    let named = statement.named_args.as_deref().unwrap_or_default();
    if named.is_empty() && positional.len() == names.len() {
        return Ok(positional.iter().map(|value| value.0.clone()).collect());
    }
    if named.is_empty() {
        let (takes, given) = (names.len(), positional.len());
        let plural = if takes == 1 { "" } else { "s" };
        return Err(invalid(format!(
            "the statement takes {takes} parameter{plural}, but got {given}: give each `?` or \
             `:name` one value"
        )));
    }
    if !positional.is_empty() {
        let advice = "the statement got both `args` and `named_args`: send only one of them";
        return Err(invalid(advice.into()));
    }
    let entry = |NamedArgument { name, value }: &'_ NamedArgument| (name.clone(), value.0.clone());
    let given: HashMap<_, _> = named.iter().map(entry).collect();
    let value = |(number, name): (usize, &Option<String>)| {
        let name = name.clone().unwrap_or_else(|| format!("?{number}"));
        let with_any_prefix = || {
            let mut prefixes = ["", ":", "@", "$"].iter();
            prefixes.find_map(|prefix| given.get(&format!("{prefix}{}", &name[1..])))
        };
        let value = given.get(&name).or_else(with_any_prefix);
        let missing = || invalid(format!("the parameter {name:.80} has no value"));
        value.cloned().ok_or_else(missing)
    };
    (1..).zip(names).map(value).collect()
}
