//! Users and their permissions.
//!
//! The shard with the users database publishes each commit ([`Users::set`]) before it is
//! acknowledged. Every external request is checked against the published state.

mod passwords;
mod permissions;
mod setup;
mod table;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

pub use passwords::as_typed;
pub(crate) use passwords::{PasswordError, Passwords};
pub use permissions::Rights;
use ringlite_replica::request::Account;
pub use setup::hash_password;
pub use setup::{CREATE_TABLES, HashError};
pub use table::{ANYBODY, HAS_TABLES, USERS_DATABASE};
pub(crate) use table::{READ_ALL, Table};

use self::table::User;
use crate::wire::Principal;

/// What is known of the users.
#[derive(Debug, Default)]
enum Known {
    /// Nothing yet: the node is starting.
    #[default]
    Nothing,
    /// There are none, and everybody may do everything.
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

/// The users of the cluster, as this node knows them. All its shards share them.
#[derive(Debug, Default)]
pub struct Users {
    state: RwLock<State>,
    /// How often they have changed.
    version: AtomicU64,
    /// Whether nobody reaches the node without TLS. Else there can be no users: whoever says that
    /// he is a node of the cluster would be taken for one.
    is_protected: AtomicBool,
    /// How many were refused something.
    refusals: AtomicU64,
}

/// Why somebody may not do something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// It is not known yet who may do what.
    Starting,
    /// For this reason.
    Because(String),
}

impl Users {
    /// From now on there can be users.
    pub(crate) fn set_protected(&self) {
        self.is_protected.store(true, Ordering::Relaxed);
    }

    pub fn is_protected(&self) -> bool {
        self.is_protected.load(Ordering::Relaxed)
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes note of the users that there are from now on; `None`: there are none, and everybody
    /// may do everything.
    pub fn set(&self, table: Option<Table>) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.known = table.map_or(Known::NoUsers, Known::Users);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Somebody was refused something.
    pub(crate) fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// How many were refused something, since the start.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Changes whenever anybody's rights may have changed.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether there are users, so that strangers have no rights.
    pub fn has_any(&self) -> bool {
        matches!(self.read().known, Known::Users(_))
    }

    /// Whether there are none, and everybody may do everything.
    pub fn is_open(&self) -> bool {
        matches!(self.read().known, Known::NoUsers)
    }

    /// Whether it is not known yet who may do what.
    pub fn is_starting(&self) -> bool {
        matches!(self.read().known, Known::Nothing)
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
        let place = |state: &State| {
            let wanted = (principal, state.password(principal), may_create);
            let mut holders = state.holders.iter();
            let place = holders
                .position(|it| (&it.principal, it.password.as_deref(), it.may_create) == wanted)?;
            u32::try_from(place + 1).ok()
        };
        if let Some(place) = place(&self.read()) {
            return Account(place);
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        Account(place(&state).unwrap_or_else(|| {
            let holder = Holder {
                principal: principal.clone(),
                password: state.password(principal).map(str::to_owned),
                may_create,
            };
            state.holders.push(holder);
            u32::try_from(state.holders.len()).unwrap_or(u32::MAX)
        }))
    }

    /// Whose account it is.
    pub fn principal(&self, account: Account) -> Principal {
        match self.read().holder(account) {
            _ if account == Account::NODE => Principal::Node,
            Some(holder) => holder.principal.clone(),
            None => Principal::Stranger,
        }
    }

    /// The principal to name to another node, which would take it for one that has just logged in.
    pub(crate) fn forwarded_principal(&self, account: Account) -> Principal {
        match self.has_current_password(account) {
            true => self.principal(account),
            false => Principal::Stranger,
        }
    }

    /// Whether the password with which an account has logged in, if any, is still valid.
    pub(crate) fn has_current_password(&self, account: Account) -> bool {
        let state = self.read();
        let holder = state.holder(account);
        holder.is_none_or(|it| it.password.as_deref() == state.password(&it.principal))
    }

    /// The id of the user whose permissions an account has. A later user of that name has another.
    pub(crate) fn user_id(&self, account: Account) -> Option<i64> {
        let state = self.read();
        match &state.known {
            Known::Users(table) => Some(state.holder(account)?.user(table)?.id),
            _ => None,
        }
    }

    /// The id and the password of a user who has one.
    pub(crate) fn password_of(&self, name: &str) -> Option<(i64, String)> {
        match &self.read().known {
            Known::Users(table) => {
                let user = table.get(name)?;
                Some((user.id, user.password.clone()?))
            }
            _ => None,
        }
    }

    /// What an account may do in a database, or with the cluster.
    pub fn rights(&self, account: Account, database: Option<&str>) -> Rights {
        let state = self.read();
        if account == Account::NODE {
            return Rights::ALL;
        }
        let holder = state.holder(account);
        let rights = match &state.known {
            Known::Nothing => Rights::NONE,
            Known::NoUsers if database == Some(USERS_DATABASE) => match self.is_protected() {
                true => Rights::ALL.without(Rights::OPERATE),
                false => Rights::NONE,
            },
            Known::NoUsers => Rights::ALL,
            Known::Users(table) => {
                let user = holder.and_then(|holder| holder.user(table));
                user.map_or(Rights::NONE, |user| user.rights(database))
            }
        };
        match holder.is_none_or(|holder| holder.may_create) {
            true => rights,
            false => rights.without(Rights::CREATE),
        }
    }

    /// Whether an account has these rights in a database, or with the cluster.
    ///
    /// # Errors
    /// Says what it lacks.
    pub fn check(
        &self,
        account: Account,
        needed: Rights,
        database: Option<&str>,
    ) -> Result<(), Refused> {
        let rights = self.rights(account, database);
        match rights.has(needed) {
            true => Ok(()),
            false => Err(self.refused(account, needed.without(rights), database)),
        }
    }

    /// Whether somebody is a user, or there are none.
    ///
    /// # Errors
    /// Says what to do.
    pub fn check_known(&self, account: Account) -> Result<(), Refused> {
        let state = self.read();
        let table = match &state.known {
            _ if account == Account::NODE => return Ok(()),
            Known::Nothing => return Err(Refused::Starting),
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

    /// Why an account may not do what needs the rights `lacking`.
    pub fn refused(&self, account: Account, lacking: Rights, database: Option<&str>) -> Refused {
        if let Err(refused) = self.check_known(account) {
            return refused;
        }
        if !self.has_any() {
            return Refused::Because(
                "users require TLS on all connections: start all nodes with --tls-ca, --tls-cert \
                 and --tls-key, and without --tls-allow-plain"
                    .into(),
            );
        }
        if database == Some(USERS_DATABASE) && self.rights(account, None).has(Rights::USERS) {
            return Refused::Because(
                "the users database cannot be changed this way: see `ringlite user`".into(),
            );
        }
        let words: Vec<_> = lacking.words().collect();
        let right = match &words[..] {
            [] => "has no right".to_owned(),
            words => format!("lacks the right {}", words.join(", ")),
        };
        let place = match database {
            Some(name) => format!(" in database {name:?}"),
            None => String::new(),
        };
        Refused::Because(format!("{} {right}{place}", self.name(account)))
    }

    /// How the log and errors call the owner of an account.
    pub fn name(&self, account: Account) -> String {
        match self.principal(account) {
            Principal::Node => "this node".into(),
            Principal::Stranger => "a stranger".into(),
            Principal::Certificate { name } | Principal::User { name, .. } => {
                format!("user {name:?}")
            }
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
