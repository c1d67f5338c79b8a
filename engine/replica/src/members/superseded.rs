//! Fences a sole voter whose cluster was recovered without it.
//!
//! A sole voter needs no other node to commit. If an operator has run `ringlite recover` on its
//! standby, and the voter returns, both would accept writes. So it rejects them while a recovered
//! node is among its members. Only the operator knows which data counts, so reads continue.

use ringlite_raft::NodeId;
use rusqlite::ffi;

use crate::{Error, Replica};

impl Replica {
    /// The members whose data directories have become clusters of their own.
    pub fn recovered_members(&self) -> Vec<NodeId> {
        let incarnations = &self.members.recovered_incarnations;
        if incarnations.is_empty() {
            return Vec::new();
        }
        let members = self.members().into_iter();
        let recovered = members.filter(|member| incarnations.contains(&member.incarnation));
        recovered.map(|member| member.id).collect()
    }

    /// Whether this node is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        self.raft.configuration().voters().eq([self.raft.id()])
    }

    /// Checks that this node may change its databases.
    ///
    /// # Errors
    /// It is the sole voter, and one of its members was recovered.
    pub fn check_not_superseded(&self) -> Result<(), Error> {
        match self.recovered_members().first() {
            Some(NodeId(member)) if self.is_sole_voter() => Err(Error::misuse(
                ffi::SQLITE_READONLY,
                format!(
                    "node {} rejects writes, because `ringlite recover` has made node {member} a \
                     separate cluster: start node {0} with an empty data directory and --join. To \
                     keep both clusters instead, remove node {member} from this one",
                    self.raft.id().0
                ),
            )),
            _ => Ok(()),
        }
    }
}
