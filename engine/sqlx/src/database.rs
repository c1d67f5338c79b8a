//! The types of which the driver consists.

use sqlx_core::database::{Database, HasStatementCache};

use crate::Ringlite;

impl Database for Ringlite {
    type Connection = crate::RingliteConnection;
    type TransactionManager = crate::RingliteTransactionManager;
    type Row = crate::RingliteRow;
    type QueryResult = crate::RingliteQueryResult;
    type Column = crate::RingliteColumn;
    type TypeInfo = crate::RingliteTypeInfo;
    type Value = crate::RingliteValue;
    type ValueRef<'r> = crate::RingliteValueRef<'r>;
    type Arguments = crate::RingliteArguments;
    type ArgumentBuffer = Vec<rusqlite::types::Value>;
    type Statement = crate::RingliteStatement;

    /// Programs that are generic over the database choose their SQL dialect by it.
    const NAME: &'static str = cfg_select! {
        feature = "replaces-sqlite" => "SQLite",
        _ => "Ringlite",
    };
    const URL_SCHEMES: &'static [&'static str] = &["ringlite", "sqlite"];
}

impl HasStatementCache for Ringlite {}
