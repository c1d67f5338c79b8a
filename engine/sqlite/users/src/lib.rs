//! Users and their permissions.
//!
//! The shard with the users database publishes each commit ([`Users::set`]) before it is
//! acknowledged. Every external request is checked against the published state.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

pub mod passwords;
mod permissions;
mod setup;
mod table;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

pub use passwords::{PasswordError, as_typed};
pub use permissions::Permissions;
use ringlite_types::{Account, Error, Principal};
pub use setup::{CREATE_TABLES, HashError, hash_password};
pub use table::{ANYBODY, HAS_TABLES, READ_ALL, Table, USERS_DATABASE};

use self::table::User;

/// The node's knowledge of the users.
#[derive(Debug, Default)]
enum Known {
    /// They are not known yet, because the node is starting.
    #[default]
    Starting,
    /// There are no users, so every client that the node admits has full access.
    NoUsers,
    Users(Table),
}

#[derive(Debug, Default)]
struct State {
    known: Known,
    /// The holder of each account, from account 1 on.
    holders: Vec<Holder>,
}

/// The identity behind an account.
#[derive(Debug)]
struct Holder {
    principal: Principal,
    /// The hash of the password with which it has logged in. The account ends when that changes.
    password: Option<String>,
    may_create: bool,
}

impl Holder {
    /// The user whose permissions apply.
    fn user<'a>(&self, table: &'a Table) -> Option<&'a User> {
        let own = match &self.principal {
            Principal::Certificate { name } => table.get(name),
            principal => logged_in(table, principal).filter(|user| user.password == self.password),
        };
        own.or_else(|| table.get(ANYBODY))
    }
}

impl State {
    fn holder(&self, account: Account) -> Option<&Holder> {
        self.holders.get(account.0.checked_sub(1)? as usize)
    }

    /// The current password hash of a principal that has logged in with a password.
    fn password(&self, principal: &Principal) -> Option<&str> {
        match &self.known {
            Known::Users(table) => logged_in(table, principal)?.password.as_deref(),
            _ => None,
        }
    }
}

/// The users of the cluster, as this node knows them. All its shards share this value.
#[derive(Debug, Default)]
pub struct Users {
    state: RwLock<State>,
    /// How often the users have changed.
    version: AtomicU64,
    /// Whether all connections to the node require TLS. Otherwise there can be no users, because
    /// any client could claim to be a node of the cluster.
    is_protected: AtomicBool,
    /// Whether a client needs a certificate while there are no users.
    rejects_strangers: AtomicBool,
    /// The number of denied requests.
    refusals: AtomicU64,
}

/// Why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The node does not know the users yet.
    Starting,
    /// The client is not authenticated, or lacks a permission. The string is the message for it.
    Because(String),
}

impl From<Refused> for Error {
    fn from(denial: Refused) -> Self {
        match denial {
            Refused::Starting => Self::NotLeader { leader: None },
            Refused::Because(reason) => not_authorized(&reason),
        }
    }
}

/// The error for any denied action.
pub fn not_authorized(reason: &str) -> Error {
    Error::Sqlite {
        code: rusqlite::ffi::SQLITE_AUTH,
        message: format!("not authorized: {reason}"),
    }
}

impl Users {
    /// Records that all connections require TLS, so that there can be users.
    pub fn set_protected(&self) {
        self.is_protected.store(true, Ordering::Relaxed);
    }

    /// Whether all connections require TLS.
    pub fn is_protected(&self) -> bool {
        self.is_protected.load(Ordering::Relaxed)
    }

    /// Requires a certificate of each client while there are no users.
    pub fn reject_strangers(&self) {
        self.rejects_strangers.store(true, Ordering::Relaxed);
    }

    fn lacks_certificate(&self, holder: Option<&Holder>) -> bool {
        self.rejects_strangers.load(Ordering::Relaxed)
            && !holder.is_some_and(|it| matches!(it.principal, Principal::Certificate { .. }))
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the users. With `None` there are none.
    pub fn set(&self, table: Option<Table>) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.known = table.map_or(Known::NoUsers, Known::Users);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Denies all clients until the users are set again, as at the start.
    pub fn forget(&self) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.known = Known::Starting;
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Counts a denied request.
    pub fn count_denial(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of denied requests since the node started.
    pub fn denials(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Changes whenever any user's permissions may have changed.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether there are users, so that clients have to authenticate.
    pub fn has_any(&self) -> bool {
        matches!(self.read().known, Known::Users(_))
    }

    /// Whether there are no users, so that every client that the node admits has full access.
    pub fn is_open(&self) -> bool {
        matches!(self.read().known, Known::NoUsers)
    }

    /// Whether the node does not know the users yet.
    pub fn is_starting(&self) -> bool {
        matches!(self.read().known, Known::Starting)
    }

    /// The account of a principal that has just authenticated. After a change of its password it
    /// gets a new account, and the previous one has no permissions.
    pub fn account(&self, principal: &Principal) -> Account {
        self.find_or_add(principal, true)
    }

    /// As [`Users::account`], but without the permission `create`.
    pub fn account_without_create(&self, principal: &Principal) -> Account {
        self.find_or_add(principal, false)
    }

    fn find_or_add(&self, principal: &Principal, may_create: bool) -> Account {
        if *principal == Principal::Node {
            return Account::NODE;
        }
        let number = |state: &State| {
            let wanted = (principal, state.password(principal), may_create);
            let mut holders = state.holders.iter();
            let number = holders
                .position(|it| (&it.principal, it.password.as_deref(), it.may_create) == wanted)?;
            u32::try_from(number + 1).ok()
        };
        if let Some(number) = number(&self.read()) {
            return Account(number);
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        Account(number(&state).unwrap_or_else(|| {
            let holder = Holder {
                principal: principal.clone(),
                password: state.password(principal).map(str::to_owned),
                may_create,
            };
            state.holders.push(holder);
            u32::try_from(state.holders.len()).unwrap_or(u32::MAX)
        }))
    }

    /// The principal that holds an account.
    pub fn principal(&self, account: Account) -> Principal {
        match self.read().holder(account) {
            _ if account == Account::NODE => Principal::Node,
            Some(holder) => holder.principal.clone(),
            None => Principal::Stranger,
        }
    }

    /// The principal to send with a forwarded request. The other node treats it as freshly
    /// authenticated, so an account whose password has changed is forwarded as anonymous.
    pub fn forwarded_principal(&self, account: Account) -> Principal {
        if self.has_current_password(account) {
            self.principal(account)
        } else {
            Principal::Stranger
        }
    }

    /// Whether the password with which an account has logged in, if any, is still valid.
    fn has_current_password(&self, account: Account) -> bool {
        let state = self.read();
        let holder = state.holder(account);
        holder.is_none_or(|it| it.password.as_deref() == state.password(&it.principal))
    }

    /// The id of the user whose permissions an account has. A later user of that name has another.
    pub fn user_id(&self, account: Account) -> Option<i64> {
        let state = self.read();
        match &state.known {
            Known::Users(table) => Some(state.holder(account)?.user(table)?.id),
            _ => None,
        }
    }

    /// The id and the password hash of a user who has a password.
    pub fn password_of(&self, name: &str) -> Option<(i64, String)> {
        match &self.read().known {
            Known::Users(table) => {
                let user = table.get(name)?;
                Some((user.id, user.password.clone()?))
            }
            _ => None,
        }
    }

    /// The permissions of an account in a database, or for the cluster.
    pub fn permissions(&self, account: Account, database: Option<&str>) -> Permissions {
        let state = self.read();
        if account == Account::NODE {
            return Permissions::ALL;
        }
        let holder = state.holder(account);
        let permissions = match &state.known {
            Known::Starting => Permissions::NONE,
            Known::NoUsers if self.lacks_certificate(holder) => Permissions::NONE,
            Known::NoUsers if database == Some(USERS_DATABASE) => {
                if self.is_protected() {
                    Permissions::ALL.without(Permissions::OPERATE)
                } else {
                    Permissions::NONE
                }
            }
            Known::NoUsers => Permissions::ALL,
            Known::Users(table) => {
                let user = holder.and_then(|holder| holder.user(table));
                user.map_or(Permissions::NONE, |user| user.permissions(database))
            }
        };
        if holder.is_none_or(|holder| holder.may_create) {
            permissions
        } else {
            permissions.without(Permissions::CREATE)
        }
    }

    /// Checks that an account has these permissions in a database, or for the cluster.
    ///
    /// # Errors
    /// It lacks one of them, which the error names.
    pub fn check(
        &self,
        account: Account,
        needed: Permissions,
        database: Option<&str>,
    ) -> Result<(), Refused> {
        let permissions = self.permissions(account, database);
        if permissions.has(needed) {
            Ok(())
        } else {
            Err(self.refused(account, needed.without(permissions), database))
        }
    }

    /// Checks that an account belongs to a user, or that there are no users.
    ///
    /// # Errors
    /// It does not. The error explains how to authenticate.
    pub fn check_known(&self, account: Account) -> Result<(), Refused> {
        let state = self.read();
        let table = match &state.known {
            _ if account == Account::NODE => return Ok(()),
            Known::Starting => return Err(Refused::Starting),
            Known::NoUsers if self.lacks_certificate(state.holder(account)) => {
                let reason = "this cluster has no users, so it requires a client certificate \
                              (--credentials)";
                return Err(Refused::Because(reason.into()));
            }
            Known::NoUsers => return Ok(()),
            Known::Users(table) => table,
        };
        let holder = state.holder(account);
        if holder.is_some_and(|holder| holder.user(table).is_some()) {
            return Ok(());
        }
        Err(Refused::Because(match holder.map(|it| &it.principal) {
            Some(Principal::Certificate { name }) => {
                format!("the certificate's name {name:?} is not a user")
            }
            Some(user @ Principal::User { name, .. }) => match logged_in(table, user) {
                Some(_) => format!("the password of {name:?} has changed: connect again"),
                None => format!("{name:?} is no longer a user"),
            },
            _ => {
                "authentication required: present a user's certificate, or log in with a password \
                  (--user)"
                    .into()
            }
        }))
    }

    /// The error for an account that lacks the permissions `lacking`.
    pub fn refused(
        &self,
        account: Account,
        lacking: Permissions,
        database: Option<&str>,
    ) -> Refused {
        if let Err(denial) = self.check_known(account) {
            return denial;
        }
        if !self.has_any() {
            return Refused::Because(
                "users require TLS on all connections: start all nodes with --tls-ca, --tls-cert \
                 and --tls-key, and without --tls-allow-plain"
                    .into(),
            );
        }
        if database == Some(USERS_DATABASE)
            && self.permissions(account, None).has(Permissions::USERS)
        {
            return Refused::Because(
                "the users database cannot be changed this way: see `ringlite user`".into(),
            );
        }
        let words: Vec<_> = lacking.words().collect();
        let cause = match &words[..] {
            [] => "has no permission".to_owned(),
            words => format!("lacks the permission {}", words.join(", ")),
        };
        let place = match database {
            Some(name) => format!(" in database {name:?}"),
            None => String::new(),
        };
        Refused::Because(format!("{} {cause}{place}", self.name(account)))
    }

    /// The name of an account's holder, for logs and errors.
    pub fn name(&self, account: Account) -> String {
        match self.principal(account) {
            Principal::Node => "this node".into(),
            Principal::Certificate { name } | Principal::User { name, .. } => {
                format!("user {name:?}")
            }
            _ => "an anonymous client".into(),
        }
    }
}

/// The user that has logged in with a password, unless it has been removed.
fn logged_in<'a>(table: &'a Table, principal: &Principal) -> Option<&'a User> {
    match principal {
        Principal::User { name, id } => table.get(name).filter(|user| user.id == *id),
        _ => None,
    }
}
