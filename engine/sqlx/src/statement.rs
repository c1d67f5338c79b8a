//! A statement that has been checked, with its columns.

use std::sync::Arc;

use sqlx_core::column::ColumnIndex;
use sqlx_core::sql_str::SqlStr;
use sqlx_core::statement::Statement;
use sqlx_core::{Either, Error};

use crate::{Ringlite, RingliteArguments, RingliteColumn, RingliteTypeInfo};

/// The result of `prepare`. It holds nothing on the leader, so it survives a leader change.
#[derive(Clone, Debug)]
pub struct RingliteStatement {
    pub(crate) sql: SqlStr,
    pub(crate) parameters: usize,
    pub(crate) columns: Arc<[RingliteColumn]>,
}

impl Statement for RingliteStatement {
    type Database = Ringlite;

    fn into_sql(self) -> SqlStr {
        self.sql
    }

    fn sql(&self) -> &SqlStr {
        &self.sql
    }

    fn parameters(&self) -> Option<Either<&[RingliteTypeInfo], usize>> {
        Some(Either::Right(self.parameters))
    }

    fn columns(&self) -> &[RingliteColumn] {
        &self.columns
    }

    sqlx_core::impl_statement_query!(RingliteArguments);
}

impl ColumnIndex<RingliteStatement> for str {
    fn index(&self, statement: &RingliteStatement) -> Result<usize, Error> {
        RingliteColumn::position(&statement.columns, self)
    }
}

sqlx_core::impl_column_index_for_statement!(RingliteStatement);
