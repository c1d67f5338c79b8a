//! The kind of a writing statement. Unlike its SQL, it may be shown to other users.

use ringlite_replica::{BusyReason, Error};
use rusqlite::hooks::{AuthAction, AuthContext};

macro_rules! verbs {
    ($($verb:ident $name:literal $reason:ident,)*) => {
        /// The kind of a statement.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) enum Verb {
            /// Any other one, or many.
            #[default]
            Other,
            $($verb,)*
        }

        impl Verb {
            /// Each at the place of its number.
            pub(super) const ALL: &[Self] = &[Self::Other, $(Self::$verb,)*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    Self::Other => "transaction",
                    $(Self::$verb => $name,)*
                }
            }

            /// The error for a writer that timed out waiting for such a statement.
            pub(super) fn holds(self) -> Error {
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
    /// What a statement is taken for after one more of its actions. One that changes the schema
    /// asks for the rows of that too.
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
