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

pub(crate) use passwords::{PasswordError, Passwords};
pub use permissions::Rights;
use ringlite_replica::request::Account;
pub use setup::hash_password;
pub use setup::{CREATE_TABLES, HashError};
pub use table::{ANYBODY, HAS_TABLES, USERS_DATABASE};
pub(crate) use table::{READ_ALL, Table};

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
    /// Each with the number of its account, from 1 on.
    principals: Vec<Principal>,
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

    /// The account of somebody, for as long as this process lives.
    pub fn account(&self, principal: &Principal) -> Account {
        if *principal == Principal::Node {
            return Account::NODE;
        }
        let place = |state: &State| {
            let mut known = state.principals.iter();
            let place = known.position(|known| known == principal)?;
            u32::try_from(place + 1).ok()
        };
        if let Some(place) = place(&self.read()) {
            return Account(place);
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        Account(place(&state).unwrap_or_else(|| {
            state.principals.push(principal.clone());
            u32::try_from(state.principals.len()).unwrap_or(u32::MAX)
        }))
    }

    /// Whose account it is.
    pub fn principal(&self, account: Account) -> Principal {
        let place = account.0.checked_sub(1);
        let principal = |place| self.read().principals.get(place as usize).cloned();
        place.map_or(Principal::Node, |place| {
            principal(place).unwrap_or(Principal::Stranger)
        })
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
        let Some(place) = account.0.checked_sub(1) else {
            return Rights::ALL;
        };
        match &state.known {
            Known::Nothing => Rights::NONE,
            Known::NoUsers if database == Some(USERS_DATABASE) => match self.is_protected() {
                true => Rights::ALL.without(Rights::OPERATE),
                false => Rights::NONE,
            },
            Known::NoUsers => Rights::ALL,
            Known::Users(table) => {
                let principal = state.principals.get(place as usize);
                let user = principal.and_then(|principal| user_of(table, principal));
                user.map_or(Rights::NONE, |user| user.rights(database))
            }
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
        let Some(place) = account.0.checked_sub(1) else {
            return Ok(());
        };
        match &state.known {
            Known::Nothing => Err(Refused::Starting),
            Known::NoUsers => Ok(()),
            Known::Users(table) => match state.principals.get(place as usize) {
                Some(principal) if user_of(table, principal).is_some() => Ok(()),
                Some(Principal::Certificate { name }) => Err(Refused::Because(format!(
                    "the certificate's name {name:?} is not a user"
                ))),
                Some(Principal::User { name, .. }) => {
                    Err(Refused::Because(format!("{name:?} is no longer a user")))
                }
                _ => Err(Refused::Because(
                    "authentication required: present a user's certificate, or log in with a \
                     password (--user)"
                        .into(),
                )),
            },
        }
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

fn user_of<'a>(table: &'a Table, principal: &Principal) -> Option<&'a table::User> {
    let own = match principal {
        Principal::Node | Principal::Stranger => None,
        Principal::Certificate { name } => table.get(name),
        Principal::User { name, id } => table.get(name).filter(|user| user.id == *id),
    };
    own.or_else(|| table.get(ANYBODY))
}
