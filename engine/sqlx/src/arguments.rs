//! The values that are bound to a query.

use rusqlite::types::Value;
use sqlx_core::arguments::Arguments;
use sqlx_core::encode::{Encode, IsNull};
use sqlx_core::error::BoxDynError;
use sqlx_core::types::Type;

use crate::Ringlite;

/// The values of a query's parameters.
#[derive(Clone, Debug, Default)]
pub struct RingliteArguments(pub(crate) Vec<Value>);

impl Arguments for RingliteArguments {
    type Database = Ringlite;

    fn reserve(&mut self, additional: usize, _bytes: usize) {
        self.0.reserve(additional);
    }

    fn add<'t, T>(&mut self, value: T) -> Result<(), BoxDynError>
    where
        T: Encode<'t, Ringlite> + Type<Ringlite>,
    {
        let count = self.0.len();
        let encoded = value.encode(&mut self.0);
        if let IsNull::Yes = encoded.inspect_err(|_| self.0.truncate(count))? {
            self.0.push(Value::Null);
        }
        Ok(())
    }

    fn len(&self) -> usize {
        self.0.len()
    }
}

sqlx_core::impl_into_arguments_for_arguments!(RingliteArguments);
sqlx_core::impl_encode_for_option!(Ringlite);
