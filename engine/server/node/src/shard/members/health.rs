//! Publishes which members are impaired, and warns about what no other part reports.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ringlite_peers::Peers;
use ringlite_raft::{LogIndex, NodeId};
use ringlite_replica::{Replica, WrongFile};
use ringlite_types::DatabaseId;

use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;

/// The subjects of the last warnings.
#[derive(Default)]
pub(in crate::shard) struct Health {
    wrong_files: RefCell<Vec<DatabaseId>>,
    /// The databases whose files the previous run may have removed or replaced, and the entry after
    /// which that is known.
    possibly_ended: RefCell<(BTreeSet<DatabaseId>, LogIndex)>,
    disputed: RefCell<Vec<String>>,
    preferred_standby: Cell<Option<NodeId>>,
    awaits_log: Cell<bool>,
}

impl Health {
    /// Does not report the files of these databases until the entry has been applied.
    pub(in crate::shard) fn excuse(&self, possibly_ended: (BTreeSet<DatabaseId>, LogIndex)) {
        self.possibly_ended.replace(possibly_ended);
    }

    /// Called with each tick.
    pub(in crate::shard) fn update(&self, replica: &ReplicaHandle, peers: &Peers, shards: &Shards) {
        let place = peers.place();
        (shards.at(place)).set_impairments(replica.with(Replica::impairments));
        // A spare needs no files, and could not repair them.
        let is_spare =
            || (replica.with(Replica::own_member)).is_some_and(|it| !it.role.replicates());
        let mut files = replica.with(Replica::wrong_files);
        let is_excused = |file: &WrongFile| {
            let (ended, until) = &*self.possibly_ended.borrow();
            ended.contains(&file.id) && replica.with(Replica::serves_at).0 < *until
        };
        files.retain(|file| !is_spare() && !is_excused(file));
        self.report_wrong_files(&files, peers, shards);
        self.report_disputed(replica.with(Replica::disputed_databases), peers, shards);
        let raft = replica.with(Replica::consensus);
        self.report_lost_log(raft.debt.is_some() && raft.leader.is_none(), peers, shards);
        let standby = replica.with(Replica::preferred_standby);
        if self.preferred_standby.replace(standby) != standby {
            let warning = standby.map(|NodeId(id)| {
                format!(
                    "node {id} has the highest leader priority, but cannot lead as a standby: run \
                     `ringlite cluster assign ADDR {id} voter`"
                )
            });
            shards.set_warnings("priority", Vec::from_iter(warning));
        }
    }

    fn report_lost_log(&self, awaits_log: bool, peers: &Peers, shards: &Shards) {
        if self.awaits_log.replace(awaits_log) == awaits_log {
            return;
        }
        let (prefix, node) = (peers.place().prefix(), peers.identity().node);
        let warning = awaits_log.then(|| {
            format!(
                "{prefix}node {node} has lost log entries, and waits for a leader that the other \
                 voters elect. Start any that are down. If too few have an intact log, run \
                 `ringlite recover` on one of those, as after the loss of the quorum"
            )
        });
        shards.set_warnings(&format!("{prefix}log"), Vec::from_iter(warning));
    }

    /// Only the log names the databases, since every user can read the warnings.
    fn report_wrong_files(&self, files: &[WrongFile], peers: &Peers, shards: &Shards) {
        let before = (self.wrong_files).replace(files.iter().map(|file| file.id).collect());
        let (prefix, node) = (peers.place().prefix(), peers.identity().node);
        for file in files
            .iter()
            .filter(|it| before.binary_search(&it.id).is_err())
        {
            let state = match file.commit_point {
                None => "is missing",
                Some(_) if file.is_vouched_for && !file.has_pending_changes => {
                    "is wrong, and had no checksums: a node without other members accepts it as \
                     it is, and loses the changes that it lacks"
                }
                Some(_) => "is wrong",
            };
            error!("{prefix}the file of database {:?} {state}", file.name);
        }
        if before.is_empty() != files.is_empty() {
            let warning = files.first().map(|_| {
                format!(
                    "{prefix}node {node} has a missing or wrong database file, which its log \
                     names. It does not lead until it has fetched the file from another member. \
                     If that does not happen, check that the others run and are upgraded, and \
                     that this disk has space. If most voters lost the file before their upgrade, \
                     replace one of them"
                )
            });
            shards.set_warnings(&format!("{prefix}files"), Vec::from_iter(warning));
        }
    }

    fn report_disputed(&self, names: Vec<String>, peers: &Peers, shards: &Shards) {
        if *self.disputed.borrow() == names {
            return;
        }
        let prefix = peers.place().prefix();
        if !names.is_empty() {
            warn!("{prefix}the voters' copies of these databases differ: {names:?}");
        }
        let warning = names.first().map(|_| {
            format!(
                "{prefix}the voters' copies of a database differ, and no majority agrees on one, \
                 so none is repaired, writes to it are rejected, and no member gets a snapshot. \
                 The leader's log names it. Start any voter that is down, or save each copy with \
                 `ringlite backup --local` and load the right one with `ringlite restore \
                 --replace`"
            )
        });
        shards.set_warnings(&format!("{prefix}copies"), Vec::from_iter(warning));
        self.disputed.replace(names);
    }
}
