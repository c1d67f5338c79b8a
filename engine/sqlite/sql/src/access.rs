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

use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Account, Error};
pub(super) use ringlite_users::not_authorized;
use ringlite_users::{Permissions, Users};
use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext};

use super::pragmas;
use super::schemas::{SessionDatabase, schemas};

/// The account of an external client for which SQL runs. SQL of the node itself has none.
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

    pub(super) fn account(&self) -> Account {
        self.account
    }

    /// The current permissions in these databases.
    pub(super) fn allowed_in(&self, databases: &[SessionDatabase]) -> Allowed {
        // The version is read first. If the permissions change meanwhile, they are loaded again.
        let version = self.users.version();
        let permissions = databases.iter().map(|at| {
            let name = at.database.name().to_owned();
            DatabasePermissions {
                schema: at.schema.to_string_lossy().into(),
                permissions: match self.users.permissions(self.account, Some(&name)) {
                    Permissions::NONE => Permissions::NONE,
                    permissions => permissions | Permissions::SEE_SCHEMA,
                },
                name,
            }
        });
        Allowed {
            databases: permissions.collect(),
            is_open: self.users.is_open() && self.users.check_known(self.account).is_ok(),
            access: self.clone(),
            version,
        }
    }

    /// Checks that the account has at least one permission in a database.
    pub(super) fn check_any(&self, database: &str) -> Result<(), Error> {
        match self.users.permissions(self.account, Some(database)) {
            Permissions::NONE => Err(self.denied(Permissions::NONE, database)),
            _ => Ok(()),
        }
    }

    /// Checks that the account has at least one of these permissions in a database.
    pub(super) fn check_one_of(
        &self,
        permissions: Permissions,
        database: &str,
    ) -> Result<(), Error> {
        let held = self.users.permissions(self.account, Some(database));
        if held.overlaps(permissions) {
            Ok(())
        } else {
            Err(self.denied(permissions, database))
        }
    }

    /// The id of the user, if there are users.
    pub(super) fn user_id(&self) -> Option<i64> {
        self.users.user_id(self.account)
    }

    fn denied(&self, lacking: Permissions, database: &str) -> Error {
        let denial = self.users.refused(self.account, lacking, Some(database));
        denial.into()
    }
}

/// The permissions that a statement needs, by the schema names of its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    main: Permissions,
    attached: Vec<(Box<str>, Permissions)>,
    /// In each database of the connection.
    everywhere: Permissions,
    /// Tables that are read, and whose database SQLite has not reported. They count as being in
    /// every database.
    unresolved: Vec<Box<str>>,
}

impl Needs {
    /// The permissions needed to see the schemas of all databases of a connection.
    pub(super) fn all_schemas() -> Self {
        Self {
            everywhere: Permissions::SEE_SCHEMA,
            ..Self::default()
        }
    }

    /// Adds permissions in one database, or in all. Temporary tables belong to their session, and
    /// need none.
    pub(super) fn add(&mut self, schema: Option<&str>, permissions: Permissions) {
        match schema {
            _ if permissions == Permissions::NONE => {}
            None => self.everywhere |= permissions,
            Some(schema) if schema.eq_ignore_ascii_case("main") => self.main |= permissions,
            Some("temp") => {}
            Some(schema) => {
                let mut attached = self.attached.iter_mut();
                match attached.find(|(known, _)| known.eq_ignore_ascii_case(schema)) {
                    Some((_, known)) => *known |= permissions,
                    None => self.attached.push((schema.into(), permissions)),
                }
            }
        }
    }

    /// Adds the permissions that an action of a statement needs.
    pub(super) fn note(&mut self, context: &AuthContext<'_>) {
        match (needed(context), context.action) {
            ((None, Permissions::READ), AuthAction::Read { table_name, .. })
                if !exposes_pages(table_name) =>
            {
                self.unresolved.push(table_name.into());
            }
            ((schema, permissions), _) => self.add(schema, permissions),
        }
        if context.database_name.is_some() {
            self.add(context.database_name, Permissions::SEE_SCHEMA);
        }
        if searches_schemas(context) {
            self.add(None, Permissions::SEE_SCHEMA);
        }
    }

    /// Finds the databases of the unresolved tables. A name that is not a table is a view or a part
    /// of the statement, whose own tables are reported separately.
    pub(super) fn resolve_tables(&mut self, connection: &Connection) {
        for table in std::mem::take(&mut self.unresolved) {
            let Ok(table) = CString::new(&*table) else {
                continue;
            };
            let schemas = schemas(connection);
            // In SQLite's search order.
            let temporary = schemas.iter().filter(|schema| **schema == c"temp");
            let others = schemas.iter().filter(|schema| **schema != c"temp");
            let mut all = temporary.chain(others);
            let has_it = |schema: &&CString| {
                let find = || connection.table_exists(Some(schema.as_c_str()), table.as_c_str());
                crate::depth::guarded(find).unwrap_or(false)
            };
            if let Some(schema) = all.find(has_it) {
                self.add(schema.to_str().ok(), Permissions::READ);
            }
        }
    }

    /// Removes the write permissions, for a read-only statement that does not perform those actions
    /// itself.
    pub(super) fn keep_reading(&mut self) {
        let written = Permissions::WRITE | Permissions::SCHEMA;
        self.main = self.main.without(written);
        self.everywhere = self.everywhere.without(written);
        for (_, permissions) in &mut self.attached {
            *permissions = permissions.without(written);
        }
    }

    pub(super) fn add_all(&mut self, others: &Self) {
        self.main |= others.main;
        self.everywhere |= others.everywhere;
        for table in &others.unresolved {
            if !self.unresolved.contains(table) {
                self.unresolved.push(table.clone());
            }
        }
        for (schema, permissions) in &others.attached {
            self.add(Some(schema), *permissions);
        }
    }

    /// Whether they include `read` in a database.
    pub(super) fn reads(&self, schema: &str) -> bool {
        self.in_schema(schema).has(Permissions::READ)
    }

    fn in_schema(&self, schema: &str) -> Permissions {
        let own = match schema {
            "main" => self.main,
            _ => {
                let mut attached = self.attached.iter();
                let found = attached.find(|(known, _)| known.eq_ignore_ascii_case(schema));
                found.map_or(Permissions::NONE, |(_, permissions)| *permissions)
            }
        };
        if self.unresolved.is_empty() {
            own | self.everywhere
        } else {
            own | self.everywhere | Permissions::READ
        }
    }
}

#[derive(Debug)]
struct DatabasePermissions {
    schema: Box<str>,
    name: String,
    permissions: Permissions,
}

/// A session's permissions in each of its databases, at one moment.
#[derive(Debug)]
pub(super) struct Allowed {
    databases: Vec<DatabasePermissions>,
    /// The cluster has no users.
    is_open: bool,
    access: Access,
    version: u64,
}

impl Allowed {
    /// Whether the schema may be changed everywhere.
    pub(super) fn may_optimize(&self) -> bool {
        let needed = Permissions::READ | Permissions::WRITE | Permissions::SCHEMA;
        self.databases.iter().all(|at| at.permissions.has(needed))
    }

    /// Whether the program of a statement could need more than `needs`, and be denied for it.
    pub(super) fn must_inspect(&self, needs: &Needs) -> bool {
        !self.is_open && !self.databases.iter().all(|at| needs.reads(&at.schema))
    }

    pub(super) fn is_current(&self) -> bool {
        self.version == self.access.users.version()
    }

    /// # Errors
    /// A permission is missing, which the error names.
    pub(super) fn check(&self, needs: &Needs) -> Result<(), Error> {
        if let Some(own) = self.databases.first()
            && own.permissions == Permissions::NONE
        {
            return Err(self.access.denied(Permissions::NONE, &own.name));
        }
        for at in &self.databases {
            let needed = needs.in_schema(&at.schema);
            if !at.permissions.has(needed) {
                let lacking = needed.without(at.permissions);
                return Err(self.access.denied(lacking, &at.name));
            }
        }
        Ok(())
    }
}

/// Whether a table exposes the pages of any database that a query names.
fn exposes_pages(table: &str) -> bool {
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

/// The permissions that an action needs, and its database. `None` stands for all databases of the
/// connection.
fn needed<'a>(context: &AuthContext<'a>) -> (Option<&'a str>, Permissions) {
    let schema = context.database_name;
    let is_schema_table = |table: &str| {
        let names = ["sqlite_master", "sqlite_schema"];
        names.iter().any(|name| table.eq_ignore_ascii_case(name))
    };
    let permissions = match context.action {
        // Any permission in a database allows seeing its schema, since errors reveal it anyway.
        AuthAction::Read { table_name, .. } if is_schema_table(table_name) => Permissions::NONE,
        AuthAction::Read { table_name, .. } if exposes_pages(table_name) => {
            return (None, Permissions::READ);
        }
        AuthAction::Read { .. } => Permissions::READ,
        AuthAction::Insert { table_name }
        | AuthAction::Delete { table_name }
        | AuthAction::Update { table_name, .. } => {
            if is_schema_table(table_name) {
                Permissions::SCHEMA
            } else {
                Permissions::WRITE
            }
        }
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } if pragmas::returns_size(pragma_name, pragma_value) => {
            return (schema.or(Some("main")), Permissions::READ);
        }
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } => match pragmas::needed(pragma_name, pragma_value) {
            // These act on the main database, whichever schema the statement names.
            Permissions::OPERATE => return (Some("main"), Permissions::OPERATE),
            permissions => permissions,
        },
        // It runs queries on the tables or views that its arguments name.
        AuthAction::Function { function_name }
            if function_name.eq_ignore_ascii_case("rtreecheck") =>
        {
            return (None, Permissions::READ);
        }
        AuthAction::AlterTable { database_name, .. } => {
            return (Some(database_name), Permissions::SCHEMA);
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
        | AuthAction::DropTempView { .. } => Permissions::NONE,
        _ => Permissions::SCHEMA,
    };
    (schema, permissions)
}
