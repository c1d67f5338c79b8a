//! Numbers the attempts of a relayed request that can leave a Hrana stream open.
//!
//! If a response is lost, its baton is too, and no client can end that stream's transaction. The
//! leader therefore ends the stream when it receives a later attempt of the same request.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use hyper::header::{HeaderMap, HeaderValue};

/// The header with an [`Attempt`].
const HEADER: &str = "x-ringlite-attempt";

/// One attempt to have the leader serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// Random, and known only to the nodes.
    request: u64,
    number: u32,
}

impl Attempt {
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(HEADER)?.to_str().ok()?)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (request, number) = text.split_once('-')?;
        Some(Self {
            request: u64::from_str_radix(request, 16).ok()?,
            number: number.parse().ok()?,
        })
    }

    fn add_to(self, headers: &mut HeaderMap) {
        let value = HeaderValue::try_from(format!("{:x}-{}", self.request, self.number));
        headers.insert(HEADER, value.expect("digits are valid in a header"));
    }

    pub(crate) fn is_retry(self) -> bool {
        self.number > 0
    }

    /// Whether it shows that the relaying node no longer waits for the response to `other`.
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.request == other.request && self.number > other.number
    }
}

/// A request extension that counts its attempts. Clones share the count.
#[derive(Clone)]
pub(crate) struct Attempts {
    request: u64,
    count: Arc<AtomicU32>,
}

impl Attempts {
    pub(crate) fn random() -> Self {
        Self {
            request: RandomState::new().hash_one(()),
            count: Arc::default(),
        }
    }

    /// Whether the request has been relayed.
    pub(crate) fn has_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Adds the header of the next attempt.
    pub(super) fn begin(&self, headers: &mut HeaderMap) {
        let (request, number) = (self.request, self.count.fetch_add(1, Ordering::Relaxed));
        Attempt { request, number }.add_to(headers);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn an_attempt_round_trips(request: u64, number: u32, junk in "[-0-9a-g]{0,24}") {
            let (attempt, mut headers) = (Attempt { request, number }, HeaderMap::new());
            attempt.add_to(&mut headers);
            prop_assert_eq!(Attempt::of(&headers), Some(attempt));
            prop_assert!(junk.contains('-') || Attempt::parse(&junk).is_none());
        }
    }
}
