//! sqlx's `Executor` for a connection.

use std::sync::Arc;

use futures_core::future::BoxFuture;
use futures_core::stream::BoxStream;
use futures_lite::{StreamExt as _, stream};
use ringlite_syntax::tokens::{is_one_of, tokens};
use ringlite_types::{Value, Work};
#[cfg(feature = "offline")]
use sqlx_core::describe::Describe;
use sqlx_core::executor::{Execute, Executor};
use sqlx_core::sql_str::SqlStr;
use sqlx_core::{Either, Error};

use crate::cursor::{Cursor, Item, Wanted};
use crate::plan::{Step, StepKind};
use crate::{
    Ringlite, RingliteColumn, RingliteConnection, RingliteRow, RingliteStatement, RingliteTypeInfo,
};

impl RingliteConnection {
    /// Compiles a statement without running it, and returns the columns of a `SELECT`.
    async fn check(&mut self, step: &Step) -> Result<Arc<[RingliteColumn]>, Error> {
        let nulls = || vec![Value::Null; step.parameter_count()];
        // Compiling a PRAGMA may apply it, and EXPLAIN cannot be nested.
        let verb = tokens(&step.sql).next().unwrap_or_default();
        if !is_one_of(verb, &["PRAGMA", "EXPLAIN"]) {
            let explain = format!("EXPLAIN QUERY PLAN {}", step.sql);
            self.read(Work::query(&explain, nulls())).await?;
        }
        if step.kind != StepKind::Select {
            return Ok(Arc::default());
        }
        let select = step.sql.trim_end_matches(';');
        let empty = Work::query(&format!("SELECT * FROM ({select}\n) LIMIT 0"), nulls());
        let columns = RingliteColumn::all_of(&self.read(empty).await?.into_rows());
        Ok(RingliteColumn::with_repeated_names(&columns, select))
    }
}

impl<'c> Executor<'c> for &'c mut RingliteConnection {
    type Database = Ringlite;

    fn fetch_many<'e, 'q: 'e, E>(self, query: E) -> BoxStream<'e, Result<Item, Error>>
    where
        'c: 'e,
        E: 'q + Execute<'q, Ringlite>,
    {
        let next =
            |mut cursor: Cursor<'e>| async { Ok(cursor.next().await?.map(|it| (it, cursor))) };
        match Cursor::new(self, query, Wanted::Everything) {
            Ok(cursor) => stream::try_unfold(cursor, next).boxed(),
            Err(error) => stream::once(Err(error)).boxed(),
        }
    }

    fn fetch_optional<'e, 'q: 'e, E>(
        self,
        query: E,
    ) -> BoxFuture<'e, Result<Option<RingliteRow>, Error>>
    where
        'c: 'e,
        E: 'q + Execute<'q, Ringlite>,
    {
        let cursor = Cursor::new(self, query, Wanted::FirstRow);
        Box::pin(async move {
            let mut cursor = cursor?;
            while let Some(item) = cursor.next().await? {
                if let Either::Right(row) = item {
                    return Ok(Some(row));
                }
            }
            Ok(None)
        })
    }

    fn prepare_with<'e>(
        self,
        sql: SqlStr,
        _parameters: &'e [RingliteTypeInfo],
    ) -> BoxFuture<'e, Result<RingliteStatement, Error>>
    where
        'c: 'e,
    {
        Box::pin(async move {
            let plan = self.plan(&sql, true)?;
            let mut first = None;
            for step in plan.iter() {
                let columns = self.check(step).await?;
                first.get_or_insert(columns);
                // It may create what the later statements need.
                if step.kind == StepKind::Other {
                    break;
                }
            }
            let columns = first.unwrap_or_default();
            Ok(RingliteStatement {
                parameters: plan.iter().map(Step::parameter_count).sum(),
                sql,
                columns,
            })
        })
    }

    #[cfg(feature = "offline")]
    fn describe<'e>(self, sql: SqlStr) -> BoxFuture<'e, Result<Describe<Ringlite>, Error>>
    where
        'c: 'e,
    {
        Box::pin(async move {
            let statement = self.prepare(sql).await?;
            Ok(Describe {
                columns: statement.columns.to_vec(),
                parameters: Some(Either::Right(statement.parameters)),
                nullable: vec![None; statement.columns.len()],
            })
        })
    }
}
