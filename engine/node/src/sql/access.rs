//! Permission checks for SQL.
//!
//! SQLite calls the authorizer when it compiles a statement, not when it runs it. Each compiled
//! statement therefore keeps the permissions that it needs ([`Needs`]), and each run compares them
//! with the current ones ([`Allowed`]). SQL that is compiled during a run is checked immediately.
//! The authorizer misses some reads, so the program is inspected too (`statement/inspection.rs`).
//!
//! Some virtual tables compile writing statements on first use, even for a SELECT. Those actions
//! are not attributed to a read-only statement.

use std::ffi::CString;
use std::sync::Arc;

use ringlite_replica::{Error, request::Account};
use ringlite_syntax::tokens::is_one_of;
use rusqlite::hooks::{AuthAction, AuthContext};
use rusqlite::{Connection, ffi};

use super::pragmas;
use super::schemas::{SessionDatabase, schemas};
use crate::users::{Refused, Rights, Users};
use crate::wire::Principal;

/// Somebody from outside for whom SQL runs. What runs for the node itself has none.
#[derive(Clone, Debug)]
pub struct Access {
    users: Arc<Users>,
    account: Account,
}

impl Access {
    /// `None` for the node itself, which may do everything.
    pub fn of(users: &Arc<Users>, account: Account) -> Option<Self> {
        (account != Account::NODE).then(|| Self {
            users: Arc::clone(users),
            account,
        })
    }

    /// What may be done now in these databases.
    pub(super) fn look(&self, databases: &[SessionDatabase]) -> Allowed {
        // Before the rights: should they change meanwhile, they are looked at again.
        let version = self.users.version();
        let rights = databases.iter().map(|at| {
            let name = at.database.name().to_owned();
            DatabaseRights {
                schema: at.schema.to_string_lossy().into(),
                rights: match self.users.rights(self.account, Some(&name)) {
                    Rights::NONE => Rights::NONE,
                    rights => rights | Rights::SEE_SCHEMA,
                },
                name,
            }
        });
        Allowed {
            databases: rights.collect(),
            is_open: self.users.is_open(),
            access: self.clone(),
            version,
        }
    }

    /// The name of the user, which is the same on all nodes. Empty for an anonymous client.
    pub(super) fn user_name(&self) -> String {
        match self.users.principal(self.account) {
            Principal::Certificate { name } | Principal::User { name, .. } => name,
            _ => String::new(),
        }
    }

    /// Whether anything at all may be done in a database.
    pub(super) fn check_any(&self, database: &str) -> Result<(), Error> {
        match self.users.rights(self.account, Some(database)) {
            Rights::NONE => Err(self.refused(Rights::NONE, database)),
            _ => Ok(()),
        }
    }

    /// Whether any of `rights` is held in a database.
    pub(super) fn check_one_of(&self, rights: Rights, database: &str) -> Result<(), Error> {
        let held = self.users.rights(self.account, Some(database));
        match held.overlaps(rights) {
            true => Ok(()),
            false => Err(self.refused(rights, database)),
        }
    }

    /// The id of the user, if there are users.
    pub(super) fn user_id(&self) -> Option<i64> {
        self.users.user_id(self.account)
    }

    fn refused(&self, lacking: Rights, database: &str) -> Error {
        let refused = self.users.refused(self.account, lacking, Some(database));
        refused.into()
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Starting => Self::NotLeader { leader: None },
            Refused::Because(reason) => not_authorized(&reason),
        }
    }
}

/// What is told of anything that is refused.
pub(super) fn not_authorized(reason: &str) -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_AUTH,
        message: format!("not authorized: {reason}"),
    }
}

/// The rights that a statement needs, by the names that its connection has for databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    main: Rights,
    attached: Vec<(Box<str>, Rights)>,
    /// In each database of the connection.
    everywhere: Rights,
    /// Tables that are read, of which SQLite does not say where they are: perhaps everywhere.
    unplaced: Vec<Box<str>>,
}

impl Needs {
    /// What is needed to see the schemas of all databases of a connection.
    pub(super) fn all_schemas() -> Self {
        Self {
            everywhere: Rights::SEE_SCHEMA,
            ..Self::default()
        }
    }

    /// Adds what is needed in one database, or in all. Temporary tables are their session's own.
    pub(super) fn add(&mut self, schema: Option<&str>, rights: Rights) {
        match schema {
            _ if rights == Rights::NONE => {}
            None => self.everywhere |= rights,
            Some(schema) if schema.eq_ignore_ascii_case("main") => self.main |= rights,
            Some("temp") => {}
            Some(schema) => {
                let mut attached = self.attached.iter_mut();
                match attached.find(|(known, _)| known.eq_ignore_ascii_case(schema)) {
                    Some((_, known)) => *known |= rights,
                    None => self.attached.push((schema.into(), rights)),
                }
            }
        }
    }

    /// Adds what an action of a statement needs.
    pub(super) fn note(&mut self, context: &AuthContext<'_>) {
        match (needed(context), context.action) {
            ((None, Rights::READ), AuthAction::Read { table_name, .. })
                if !is_of_all(table_name) =>
            {
                self.unplaced.push(table_name.into());
            }
            ((schema, rights), _) => self.add(schema, rights),
        }
        if context.database_name.is_some() {
            self.add(context.database_name, Rights::SEE_SCHEMA);
        }
        if searches_schemas(context) {
            self.add(None, Rights::SEE_SCHEMA);
        }
    }

    /// Finds out where the tables are. What is none is a view or a part of the statement, whose own
    /// tables are known.
    pub(super) fn place(&mut self, connection: &Connection) {
        for table in std::mem::take(&mut self.unplaced) {
            let Ok(table) = CString::new(&*table) else {
                continue;
            };
            let schemas = schemas(connection);
            // As SQLite looks for them.
            let temporary = schemas.iter().filter(|schema| **schema == c"temp");
            let others = schemas.iter().filter(|schema| **schema != c"temp");
            let mut all = temporary.chain(others);
            let has_it = |schema: &&CString| {
                let found = connection.table_exists(Some(schema.as_c_str()), table.as_c_str());
                found.unwrap_or(false)
            };
            if let Some(schema) = all.find(has_it) {
                self.add(schema.to_str().ok(), Rights::READ);
            }
        }
    }

    /// Leaves out what a statement that changes nothing does not do itself.
    pub(super) fn keep_reading(&mut self) {
        let written = Rights::WRITE | Rights::SCHEMA;
        self.main = self.main.without(written);
        self.everywhere = self.everywhere.without(written);
        for (_, rights) in &mut self.attached {
            *rights = rights.without(written);
        }
    }

    pub(super) fn add_all(&mut self, others: &Self) {
        self.main |= others.main;
        self.everywhere |= others.everywhere;
        for table in &others.unplaced {
            if !self.unplaced.contains(table) {
                self.unplaced.push(table.clone());
            }
        }
        for (schema, rights) in &others.attached {
            self.add(Some(schema), *rights);
        }
    }

    /// Whether they include `read` in a database.
    pub(super) fn reads(&self, schema: &str) -> bool {
        self.in_schema(schema).has(Rights::READ)
    }

    fn in_schema(&self, schema: &str) -> Rights {
        let own = match schema {
            "main" => self.main,
            _ => {
                let mut attached = self.attached.iter();
                let found = attached.find(|(known, _)| known.eq_ignore_ascii_case(schema));
                found.map_or(Rights::NONE, |(_, rights)| *rights)
            }
        };
        match self.unplaced.is_empty() {
            true => own | self.everywhere,
            false => own | self.everywhere | Rights::READ,
        }
    }
}

#[derive(Debug)]
struct DatabaseRights {
    schema: Box<str>,
    name: String,
    rights: Rights,
}

/// What a session may do in each of its databases, at one moment.
#[derive(Debug)]
pub(super) struct Allowed {
    databases: Vec<DatabaseRights>,
    /// The cluster has no users.
    is_open: bool,
    access: Access,
    version: u64,
}

impl Allowed {
    /// Whether the schema may be changed everywhere.
    pub(super) fn may_optimize(&self) -> bool {
        let needed = Rights::READ | Rights::WRITE | Rights::SCHEMA;
        self.databases.iter().all(|at| at.rights.has(needed))
    }

    /// Whether the program of a statement could need more than `needs`, and be denied for it.
    pub(super) fn must_inspect(&self, needs: &Needs) -> bool {
        !self.is_open && !self.databases.iter().all(|at| needs.reads(&at.schema))
    }

    pub(super) fn is_current(&self) -> bool {
        self.version == self.access.users.version()
    }

    /// # Errors
    /// Says what is lacking.
    pub(super) fn check(&self, needs: &Needs) -> Result<(), Error> {
        if let Some(own) = self.databases.first()
            && own.rights == Rights::NONE
        {
            return Err(self.access.refused(Rights::NONE, &own.name));
        }
        for at in &self.databases {
            let needed = needs.in_schema(&at.schema);
            if !at.rights.has(needed) {
                let lacking = needed.without(at.rights);
                return Err(self.access.refused(lacking, &at.name));
            }
        }
        Ok(())
    }
}

/// Whether a table tells of the pages of any database that it is asked about.
fn is_of_all(table: &str) -> bool {
    let names = ["dbstat", "sqlite_dbpage"];
    names.iter().any(|name| table.eq_ignore_ascii_case(name))
}

/// Whether an action can describe a table of any database of the connection. A temporary view or
/// trigger may refer to all of them.
fn searches_schemas(context: &AuthContext<'_>) -> bool {
    const PRAGMAS: [&str; 7] = [
        "foreign_key_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "table_info",
        "table_list",
        "table_xinfo",
    ];
    match context.action {
        AuthAction::Pragma { pragma_name, .. } => {
            (context.database_name).is_none_or(|schema| schema.eq_ignore_ascii_case("temp"))
                && is_one_of(pragma_name, &PRAGMAS)
        }
        AuthAction::CreateTempTrigger { .. } => true,
        _ => false,
    }
}

/// What an action of a statement needs, and in which database: `None` for all of the connection.
fn needed<'a>(context: &AuthContext<'a>) -> (Option<&'a str>, Rights) {
    let schema = context.database_name;
    let is_schema_table = |table: &str| {
        let names = ["sqlite_master", "sqlite_schema"];
        names.iter().any(|name| table.eq_ignore_ascii_case(name))
    };
    let rights = match context.action {
        // Whoever has any right in a database sees what tables there are: errors tell that too.
        AuthAction::Read { table_name, .. } if is_schema_table(table_name) => Rights::NONE,
        AuthAction::Read { table_name, .. } if is_of_all(table_name) => {
            return (None, Rights::READ);
        }
        AuthAction::Read { .. } => Rights::READ,
        AuthAction::Insert { table_name }
        | AuthAction::Delete { table_name }
        | AuthAction::Update { table_name, .. } => match is_schema_table(table_name) {
            true => Rights::SCHEMA,
            false => Rights::WRITE,
        },
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } if pragmas::returns_size(pragma_name, pragma_value) => {
            return (schema.or(Some("main")), Rights::READ);
        }
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } => match pragmas::needed(pragma_name, pragma_value) {
            // These act on the main database, whichever schema the statement names.
            Rights::OPERATE => return (Some("main"), Rights::OPERATE),
            rights => rights,
        },
        // It runs queries on the tables or views that its arguments name.
        AuthAction::Function { function_name }
            if function_name.eq_ignore_ascii_case("rtreecheck") =>
        {
            return (None, Rights::READ);
        }
        AuthAction::AlterTable { database_name, .. } => {
            return (Some(database_name), Rights::SCHEMA);
        }
        AuthAction::Select
        | AuthAction::Recursive
        | AuthAction::Function { .. }
        | AuthAction::Transaction { .. }
        | AuthAction::Savepoint { .. }
        | AuthAction::Attach { .. }
        | AuthAction::Detach { .. }
        | AuthAction::Unknown { .. }
        | AuthAction::CreateTempIndex { .. }
        | AuthAction::CreateTempTable { .. }
        | AuthAction::CreateTempTrigger { .. }
        | AuthAction::CreateTempView { .. }
        | AuthAction::DropTempIndex { .. }
        | AuthAction::DropTempTable { .. }
        | AuthAction::DropTempTrigger { .. }
        | AuthAction::DropTempView { .. } => Rights::NONE,
        _ => Rights::SCHEMA,
    };
    (schema, rights)
}
