//! Finds out whether and how a store enforces conditional writes.

use std::sync::{Mutex, OnceLock};

use super::client::Client;
use super::payload::Payload;
use super::upload::{Write, random_token};
use crate::error::StoreError;
use crate::object::Version;

/// The ways in which stores with conditional writes differ.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    /// Ceph compares `If-Match` on uploads with the ETag without its quotes.
    needs_unquoted_etags: bool,
    /// Some stores ignore `If-Match` if the object is missing.
    pub(crate) enforces_match_on_missing: bool,
}

impl Rules {
    /// A version in the form that `If-Match` needs.
    pub(crate) fn condition(self, version: &Version) -> Version {
        if self.needs_unquoted_etags {
            Version(version.0.trim_matches('"').to_owned())
        } else {
            version.clone()
        }
    }
}

pub(crate) struct Probe {
    /// All attempts use this key, one at a time, so they leave at most one object behind.
    key: Mutex<String>,
    rules: OnceLock<Rules>,
}

impl Probe {
    pub(crate) fn new() -> Probe {
        Probe {
            key: Mutex::new(format!(".~probe-{}", random_token())),
            rules: OnceLock::new(),
        }
    }

    /// `None` until a run has succeeded.
    pub(crate) fn rules(&self) -> Option<Rules> {
        self.rules.get().copied()
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), StoreError> {
        let key = self.key.lock().unwrap();
        if self.rules().is_none() {
            // Credentials that cannot delete fail here, before anything is written.
            client.delete(&key)?;
            let (rules, deleted) = (find_rules(client, &key), client.delete(&key));
            let rules = rules?;
            deleted?;
            self.rules.get_or_init(|| rules);
        }
        Ok(())
    }
}

fn find_rules(client: &Client, key: &str) -> Result<Rules, StoreError> {
    let put = |expected: Option<&Version>, content: &[u8]| {
        Write::new(client, key, expected).put(&Payload::from(content))
    };
    let unenforced = |header| StoreError::NoConditionalWrites {
        location: client.describe(""),
        header,
    };
    let first = put(None, b"1")?.ok_or_else(|| unenforced("If-None-Match"))?;
    if put(None, b"2")?.is_some() {
        return Err(unenforced("If-None-Match"));
    }
    let mut rules = Rules {
        needs_unquoted_etags: put(Some(&first), b"3")?.is_none(),
        ..Rules::default()
    };
    let first = rules.condition(&first);
    let accepts_current = !rules.needs_unquoted_etags || put(Some(&first), b"3")?.is_some();
    if !accepts_current || put(Some(&first), b"4")?.is_some() {
        return Err(unenforced("If-Match"));
    }
    client.delete(key)?;
    rules.enforces_match_on_missing = matches!(put(Some(&first), b"5"), Ok(None));
    Ok(rules)
}
