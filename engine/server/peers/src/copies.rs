//! Detects two running copies of one member's data directory.
//!
//! Both connect with the same id and incarnation, and each connection supersedes the other's. So
//! the member's address keeps alternating, which that of a moved member does not.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringlite_raft::NodeId;

/// An operator may move a member and move it back, but not twice within this time.
const RETURNS_MIN: u32 = 2;
const MEMORY: Duration = Duration::from_secs(20);

struct Addresses {
    current: String,
    previous: String,
    changed_at: Option<Instant>,
    /// How often in a row the address has soon changed back.
    returns: u32,
}

/// The addresses from which each peer has connected.
#[derive(Default)]
pub struct Copies(BTreeMap<NodeId, Addresses>);

impl Addresses {
    fn has_just_changed(&self, now: Instant) -> bool {
        self.changed_at.is_some_and(|at| now < at + MEMORY)
    }
}

impl Copies {
    /// Records an accepted link.
    pub fn observe(&mut self, peer: NodeId, address: &str, now: Instant) {
        let known = self.0.entry(peer).or_insert_with(|| Addresses {
            current: address.to_owned(),
            previous: String::new(),
            changed_at: None,
            returns: 0,
        });
        if known.current != address {
            let has_returned = known.previous == address && known.has_just_changed(now);
            known.returns = if has_returned {
                known.returns.saturating_add(1)
            } else {
                0
            };
            known.previous = std::mem::replace(&mut known.current, address.to_owned());
            known.changed_at = Some(now);
        }
    }

    /// The members that run twice, each with its two addresses in order.
    pub fn found(&self, now: Instant) -> impl Iterator<Item = (NodeId, [&str; 2])> {
        let all = self.0.iter();
        let copied =
            all.filter(move |(_, it)| it.returns >= RETURNS_MIN && it.has_just_changed(now));
        copied.map(|(id, it)| {
            let mut addresses = [&*it.current, &*it.previous];
            addresses.sort_unstable();
            (*id, addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_keeps_alternating_is_a_copy() {
        let now = Instant::now();
        for (addresses, is_copy) in [
            ("aab", false),
            ("aba", false),
            ("abcd", false),
            ("baba", true),
        ] {
            let mut copies = Copies::default();
            for address in addresses.chars() {
                copies.observe(NodeId(2), &address.to_string(), now);
            }
            let expected = is_copy.then_some((NodeId(2), ["a", "b"]));
            assert_eq!(copies.found(now).next(), expected, "{addresses}");
            assert_eq!(copies.found(now + MEMORY).next(), None);
        }
    }
}
