//! Fences a sole voter whose cluster was recovered without it.
//!
//! A sole voter needs no other node to commit. If an operator has run `ringlite recover` on its
//! standby, and the voter returns, both would accept writes. So it rejects them while a recovered
//! node is among its members. Only the operator knows which data counts, so reads continue.

use std::collections::BTreeSet;

use ringlite_raft::NodeId;
use ringlite_types::Error;
use rusqlite::ffi;

use crate::context::Context;

/// The data directories on which `ringlite recover` was run.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    incarnations: BTreeSet<u64>,
}

impl Recovered {
    pub(crate) fn set(&mut self, incarnations: BTreeSet<u64>) {
        self.incarnations = incarnations;
    }

    /// The members whose data directories have become clusters of their own.
    pub(crate) fn recovered_members(&self, context: &Context) -> Vec<NodeId> {
        let incarnations = &self.incarnations;
        if incarnations.is_empty() {
            return Vec::new();
        }
        let members = context.members().into_iter();
        let recovered = members.filter(|member| incarnations.contains(&member.incarnation));
        recovered.map(|member| member.id).collect()
    }

    /// Checks that this node may change its databases.
    ///
    /// # Errors
    /// It is the sole voter, and one of its members was recovered.
    pub(crate) fn check_not_superseded(&self, context: &Context) -> Result<(), Error> {
        match self.recovered_members(context).first() {
            Some(NodeId(member)) if context.is_sole_voter() => Err(Error::misuse(
                ffi::SQLITE_READONLY,
                format!(
                    "node {} rejects writes, because `ringlite recover` has made node {member} a \
                     separate cluster: save any rows that only node {0} has, and start it with an \
                     empty data directory and --join. To keep both clusters instead, remove node \
                     {member} from this one",
                    context.raft.id().0
                ),
            )),
            _ => Ok(()),
        }
    }
}
