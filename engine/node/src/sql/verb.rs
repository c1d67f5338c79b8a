//! What a statement that writes does, in a word that others may hear: its text is its client's.

use ringlite_replica::Error;
use rusqlite::hooks::{AuthAction, AuthContext};

macro_rules! verbs {
    ($($verb:ident $name:literal,)*) => {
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

            /// What a writer hears that has waited for it in vain.
            pub(super) fn holds(self) -> Error {
                let what = match self {
                    Self::Other => verbs!(@holds "transaction"),
                    $(Self::$verb => verbs!(@holds $name),)*
                };
                Error::Busy { what }
            }
        }
    };
    (@holds $name:literal) => {
        concat!(
            "a long ", $name, " has held the database's write lock all the time (`ringlite ",
            "cluster status` shows its progress, `ringlite cluster cancel` ends it)"
        )
    };
}

verbs! {
    Insert "INSERT",
    Update "UPDATE",
    Delete "DELETE",
    CreateTable "CREATE TABLE",
    CreateIndex "CREATE INDEX",
    Reindex "REINDEX",
    Alter "ALTER TABLE",
    Drop "DROP",
    Vacuum "VACUUM",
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
