//! Password authentication, for dqlite's protocol and for HTTP.

mod passwords;
mod throttle;
mod verification;

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use passwords::Passwords;
use ringlite_os::printable::shorten;
use ringlite_protocol::Principal;
use ringlite_runtime::executor;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_types::{BusyReason, Error};
use ringlite_users::{PasswordError, Refused, Users};
use throttle::{Admission, Credentials, Throttle};

use super::denial_log::DenialLog;

/// A failed login takes at least this long, whether or not the user exists.
const FAILURE_DELAY: Duration = Duration::from_millis(250);
/// How often a login that waits for its check queries the throttle again.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a login waits behind guesses from its address.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How much of a rejected user name is logged.
const NAME_CHARACTERS_MAX: usize = 100;
/// How many addresses are throttled separately.
const ADDRESSES_MAX: usize = 1_024;

const WRONG_PASSWORD: &str = "wrong user name or password";
const TOO_MANY_GUESSES: Error = Error::busy(BusyReason::WrongPasswords);

/// Authenticates the clients of one executor.
pub struct Logins {
    /// Logs failed logins and denied requests, at a limited rate.
    pub denials: DenialLog,
    passwords: Arc<Passwords>,
    users: Arc<Users>,
    hasher: RandomState,
    addresses: RefCell<HashMap<IpAddr, Rc<Address>>>,
}

/// A login request.
pub struct Login {
    /// The client's address, by which wrong passwords are counted.
    pub address: IpAddr,
    /// The user name.
    pub user: String,
    /// The password in clear text.
    pub password: String,
}

/// The logins from one address.
struct Address {
    throttle: RefCell<Throttle>,
    /// Each channel disconnects when its [`Attempt`] ends.
    attempts: RefCell<HashMap<Credentials, flume::Receiver<()>>>,
}

/// The one login that has its credentials checked, on behalf of all logins with equal ones. It is
/// dropped early if its client disconnects, and another login then takes over.
struct Attempt<'a> {
    address: &'a Address,
    credentials: Credentials,
    _ended: flume::Sender<()>,
}

impl Logins {
    /// Passwords are checked on `cores`.
    pub(crate) fn new(users: Arc<Users>, cores: WorkerCores) -> Self {
        Self::sharing(users, Arc::new(Passwords::new(cores)))
    }

    /// Shares the hashing thread and the verified passwords with other executors.
    pub fn sharing(users: Arc<Users>, passwords: Arc<Passwords>) -> Self {
        Self {
            denials: DenialLog::new(Arc::clone(&users)),
            passwords,
            users,
            hasher: RandomState::new(),
            addresses: RefCell::default(),
        }
    }

    /// The user, if this password has logged in from this address before. Only such a login skips
    /// the throttle: the quick response would reveal the correct one among any number of guesses.
    pub fn known(&self, address: IpAddr, name: String, password: &str) -> Option<Principal> {
        let (id, hash) = self.users.password_of(&name)?;
        let is_known = self.passwords.is_known_at(address, &hash, password);
        is_known.then_some(Principal::User { name, id })
    }

    /// The user with this name and password, or `None` if the cluster has no users.
    ///
    /// # Errors
    /// The error for the client, after a delay.
    pub async fn log_in(&self, login: Login) -> Result<Option<Principal>, Error> {
        if self.users.is_open() {
            return Ok(None);
        }
        if self.users.is_starting() {
            return Err(Refused::Starting.into());
        }
        let arrived = Instant::now();
        let checked = self.check(&login, arrived + WAIT_MAX).await;
        let name = login.user;
        let (reason, error) = match checked {
            Ok(Some(id)) => return Ok(Some(Principal::User { name, id })),
            Ok(None) => {
                let reason = WRONG_PASSWORD.to_owned();
                (reason.clone(), Refused::Because(reason).into())
            }
            Err(busy) => (busy.to_string(), busy),
        };
        let name = shorten(&name, NAME_CHARACTERS_MAX);
        let who = format!("user {name:?} from {}", login.address);
        self.denials.record(&who, &reason);
        executor::sleep(FAILURE_DELAY.saturating_sub(arrived.elapsed())).await;
        Err(error)
    }

    /// The id of the user, if the password is correct.
    async fn check(&self, login: &Login, deadline: Instant) -> Result<Option<i64>, Error> {
        loop {
            let stored = self.users.password_of(&login.user);
            if let Some((id, hash)) = &stored
                && (self.passwords).is_known_at(login.address, hash, &login.password)
            {
                return Ok(Some(*id));
            }
            let credentials = Credentials {
                user: self.hasher.hash_one(&login.user),
                // A wrong password may be correct once the stored one has changed.
                password: self.hasher.hash_one((&stored, &login.password)),
            };
            let address = self.address(login.address);
            let repeated = address.throttle.borrow_mut().repeat(credentials);
            if let Some(delay) = repeated {
                executor::sleep(delay).await;
                return Ok(None);
            }
            let running = address.attempts.borrow().get(&credentials).cloned();
            if let Some(running) = running {
                let _ = running.recv_async().await;
                continue;
            }
            let attempt = Attempt::new(&address, credentials);
            attempt.wait_for_admission(deadline).await?;
            let id = self.verify(stored.clone(), &login.password).await?;
            if self.users.password_of(&login.user) != stored {
                // The password has changed while this login waited.
                continue;
            }
            if let (Some(_), Some((_, hash))) = (id, &stored) {
                self.passwords.remember(login.address, hash);
            } else {
                let mut throttle = address.throttle.borrow_mut();
                throttle.record_wrong(credentials, Instant::now());
            }
            return Ok(id);
        }
    }

    async fn verify(
        &self,
        stored: Option<(i64, String)>,
        password: &str,
    ) -> Result<Option<i64>, Error> {
        let Some((id, hash)) = stored else {
            return Ok(None);
        };
        match self.passwords.check(hash, password.to_owned()).await {
            Ok(is_correct) => Ok(is_correct.then_some(id)),
            Err(PasswordError::Length) => Ok(None),
            Err(PasswordError::NoThread) => Err(Error::busy(BusyReason::PasswordThread)),
        }
    }

    fn address(&self, address: IpAddr) -> Rc<Address> {
        let now = Instant::now();
        let mut addresses = self.addresses.borrow_mut();
        if addresses.len() >= ADDRESSES_MAX && !addresses.contains_key(&address) {
            addresses.retain(|_, known| {
                Rc::strong_count(known) > 1 || known.throttle.borrow().has_wrong_guesses(now)
            });
            if addresses.len() >= ADDRESSES_MAX {
                addresses.clear();
            }
        }
        Rc::clone(addresses.entry(address).or_insert_with(|| {
            Rc::new(Address {
                throttle: RefCell::new(Throttle::new(now)),
                attempts: RefCell::default(),
            })
        }))
    }
}

impl<'a> Attempt<'a> {
    fn new(address: &'a Address, credentials: Credentials) -> Self {
        let (sender, receiver) = flume::bounded(0);
        address.attempts.borrow_mut().insert(credentials, receiver);
        Self {
            address,
            credentials,
            _ended: sender,
        }
    }

    async fn wait_for_admission(&self, deadline: Instant) -> Result<(), Error> {
        let throttle = &self.address.throttle;
        loop {
            let now = Instant::now();
            let admission = throttle.borrow_mut().admit(self.credentials, now);
            let is_late = now > deadline && throttle.borrow().is_paused(now);
            match admission {
                Admission::Check => return Ok(()),
                Admission::Wait if !is_late => executor::sleep(POLL_INTERVAL).await,
                Admission::Wait | Admission::Reject => return Err(TOO_MANY_GUESSES),
            }
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.address.throttle.borrow_mut().leave(self.credentials);
        self.address.attempts.borrow_mut().remove(&self.credentials);
    }
}
