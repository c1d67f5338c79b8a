//! The kind of a writing statement. Unlike its SQL, it may be shown to other users.

use ringlite_types::{BusyReason, Error};
use rusqlite::hooks::{AuthAction, AuthContext};

macro_rules! verbs {
    ($($verb:ident $name:literal $reason:ident,)*) => {
        /// The kind of a statement.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum Verb {
            /// Any other statement, or several.
            #[default]
            Other,
            $(#[doc = concat!("`", $name, "`.")] $verb,)*
        }

        impl Verb {
            /// All kinds, indexed by their discriminant.
            pub(super) const ALL: &[Self] = &[Self::Other, $(Self::$verb,)*];

            /// The name that is shown to users, such as `INSERT`.
            pub fn name(self) -> &'static str {
                match self {
                    Self::Other => "transaction",
                    $(Self::$verb => $name,)*
                }
            }

            /// The error for a writer that timed out waiting for such a statement.
            pub(super) fn lock_timeout_error(self) -> Error {
                Error::busy(match self {
                    Self::Other => BusyReason::LongTransaction,
                    $(Self::$verb => BusyReason::$reason,)*
                })
            }
        }
    };
}

verbs! {
    Insert "INSERT" LongInsert,
    Update "UPDATE" LongUpdate,
    Delete "DELETE" LongDelete,
    CreateTable "CREATE TABLE" LongCreateTable,
    CreateIndex "CREATE INDEX" LongCreateIndex,
    Reindex "REINDEX" LongReindex,
    Alter "ALTER TABLE" LongAlter,
    Drop "DROP" LongDrop,
    Vacuum "VACUUM" LongVacuum,
}

impl Verb {
    /// The kind of a statement after one more of its actions. A schema change also reports writes
    /// to the rows of `sqlite_schema`, which must not replace its kind.
    pub(super) fn after(self, context: &AuthContext<'_>) -> Self {
        match (context.action, self) {
            (AuthAction::CreateTable { .. }, _) => Self::CreateTable,
            (AuthAction::CreateIndex { .. }, _) if self != Self::CreateTable => Self::CreateIndex,
            (AuthAction::AlterTable { .. }, _) => Self::Alter,
            (AuthAction::DropTable { .. } | AuthAction::DropIndex { .. }, _) => Self::Drop,
            (AuthAction::Reindex { .. }, Self::Other) => Self::Reindex,
            (AuthAction::Insert { .. }, Self::Other) => Self::Insert,
            (AuthAction::Update { .. }, Self::Other) => Self::Update,
            (AuthAction::Delete { .. }, Self::Other) => Self::Delete,
            _ => self,
        }
    }
}
