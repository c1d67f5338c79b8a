//! Connects to a node by its `HOST:PORT` address.
//!
//! Links retry many times a second, in every shard. Name lookups are therefore cached for the whole
//! process: addresses briefly, and failures with exponential backoff.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::{deadline, lock};

use super::{TcpStream, unblock};

const ADDRESSES_KEPT_FOR: Duration = Duration::from_millis(500);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// An entry that has been expired for this long belongs to a name that is no longer used.
const UNUSED_AFTER: Duration = Duration::from_secs(60);

/// The addresses of a name, or the lookup error.
type Resolved = Result<Vec<SocketAddr>, String>;

struct Lookup {
    resolved: Resolved,
    kept_for: Duration,
    expires_at: Instant,
}

/// Recent lookups, by `HOST:PORT`.
struct Cache(BTreeMap<String, Lookup>);

impl Cache {
    /// `None` if the caller has to look the name up. Other callers get the old result meanwhile.
    fn get(&mut self, address: &str, now: Instant) -> Option<Resolved> {
        let lookup = self.0.get_mut(address)?;
        if now < lookup.expires_at {
            return Some(lookup.resolved.clone());
        }
        lookup.expires_at = now + lookup.kept_for;
        None
    }

    fn insert(&mut self, address: &str, resolved: Resolved, now: Instant) {
        self.0
            .retain(|_, lookup| now < lookup.expires_at + UNUSED_AFTER);
        let failed_before = self.0.get(address).filter(|it| it.resolved.is_err());
        let kept_for = match (&resolved, failed_before) {
            (Ok(_), _) => ADDRESSES_KEPT_FOR,
            (Err(_), None) => BACKOFF_MIN,
            (Err(_), Some(before)) => BACKOFF_MAX.min(before.kept_for * 2),
        };
        let lookup = Lookup {
            resolved,
            kept_for,
            expires_at: now + kept_for,
        };
        self.0.insert(address.to_owned(), lookup);
    }
}

fn cache() -> MutexGuard<'static, Cache> {
    static CACHE: Mutex<Cache> = Mutex::new(Cache(BTreeMap::new()));
    lock(&CACHE)
}

/// Removes `address` from the cache, because its node has just come back. The next connection
/// resolves it again.
pub fn forget(address: &str) {
    cache().0.remove(address);
}

/// Resolves `HOST:PORT` and connects to it. `time` limits the connection attempts.
pub(crate) async fn connect(address: &str, time: Duration) -> std::io::Result<TcpStream> {
    let addresses = resolve(address).await.map_err(Error::other)?;
    connect_to_any(&addresses, time).await
}

async fn resolve(address: &str) -> Resolved {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let cached = cache().get(address, Instant::now());
    if let Some(resolved) = cached {
        return resolved;
    }
    let name = address.to_owned();
    // The lookup may query a name server, which must not block the event loop.
    let resolved = unblock(move || name.to_socket_addrs().map(Vec::from_iter)).await;
    let resolved = resolved.map_err(|error| error.to_string());
    cache().insert(address, resolved.clone(), Instant::now());
    resolved
}

/// Tries the addresses of a name in order.
async fn connect_to_any(addresses: &[SocketAddr], time: Duration) -> std::io::Result<TcpStream> {
    let mut failure = Error::new(ErrorKind::NotFound, "the name resolves to no address");
    for (address, time) in deadline::attempts(addresses, time) {
        match TcpStream::connect(*address, time).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::executor;

    #[test]
    fn failed_lookups_back_off_until_the_name_resolves() {
        let (mut cache, start) = (Cache(BTreeMap::new()), Instant::now());
        let mut lookups_ms = Vec::new();
        for ms in (0..9_000).step_by(50) {
            let now = start + Duration::from_millis(ms);
            if cache.get("a:1", now).is_none() {
                assert!(ms == 0 || cache.get("a:1", now).is_some(), "one at a time");
                let resolved = if ms < 7_000 {
                    Err("unknown".to_owned())
                } else {
                    Ok(Vec::new())
                };
                cache.insert("a:1", resolved, now);
                lookups_ms.push(ms);
            }
        }
        let failed = [0, 100, 300, 700, 1_500, 3_100, 5_100];
        assert_eq!(
            lookups_ms,
            [&failed[..], &[7_100, 7_600, 8_100, 8_600]].concat()
        );
    }

    /// A name can have an IPv4 and an IPv6 address, while the node listens on only one of them.
    #[test]
    fn all_addresses_of_a_name_are_tried() {
        let listen = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let listener = listen();
        let listens = listener.local_addr().unwrap();
        let refuses = listen().local_addr().unwrap();
        executor::run_for_test(async move {
            let time = Duration::from_secs(20);
            assert!(connect_to_any(&[refuses, listens], time).await.is_ok());
            let failure = connect_to_any(&[refuses, refuses], time).await.err();
            assert_eq!(failure.unwrap().kind(), ErrorKind::ConnectionRefused);
            let nowhere = connect_to_any(&[], time).await.err();
            assert_eq!(nowhere.unwrap().kind(), ErrorKind::NotFound);
        });
    }
}
