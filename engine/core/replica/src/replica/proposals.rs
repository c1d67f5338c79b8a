//! Adds captured transactions to the batch, and turns the batch into log entries.

use bytes::Bytes;
use ringlite_entries::payload;
use ringlite_entries::writes::Records;
use ringlite_raft::{EntryKind, LogIndex};
use ringlite_types::{DatabaseId, RequestId};
use ringlite_vfs::{Capture, Reach};

use super::Replica;
use crate::DatabaseEffect;
use crate::batch::EntryLimits;
use crate::positions::Positions;

impl Replica {
    /// Has captures include their bases while entries may have patches.
    ///
    /// A sole voter logs whole pages, because no other member need have an intact base.
    pub(super) fn choose_page_format(&mut self) {
        let context = &mut self.context;
        let logs_patches = context.serving && !context.is_sole_voter();
        if std::mem::replace(&mut self.logs_patches, logs_patches) != logs_patches {
            let reach = logs_patches.then_some(Reach::RecentlyRead);
            (context.effects).push_back(DatabaseEffect::CaptureBases(reach).into());
        }
    }

    /// Adds the captures that the run of `finder` returned, or that were taken between runs.
    pub(super) fn all_captured(
        &mut self,
        captures: Vec<(DatabaseId, Capture)>,
        finder: Option<RequestId>,
    ) {
        if captures.len() > 1 {
            self.speculation.note_joint();
        }
        for (database, capture) in captures {
            self.captured(database, capture, finder);
        }
    }

    /// Adds a commit of one database, which the run of `finder` has returned, if any.
    fn captured(&mut self, database: DatabaseId, capture: Capture, finder: Option<RequestId>) {
        let position = capture.commit_point.position;
        // The sessions of a dropped database have ended, and their chunks no longer count.
        let follows_sent = capture.follows_sent && self.databases.catalogue.is_live(database);
        self.databases
            .large
            .captured(database, follows_sent, self.context.now);
        self.speculation.add(database, capture);
        self.clients.commit_captured(
            &mut self.context,
            &self.databases.catalogue,
            &self.speculation,
            database,
            position,
            finder,
        );
    }

    pub(super) fn propose_batch(&mut self) {
        if self.is_log_ready() && !self.speculation.group.waits() {
            self.propose_sealed(true);
        }
    }

    /// Whether the batch waits only for the commits of the next iterations.
    pub(super) fn is_batch_growing(&self) -> bool {
        self.speculation.group.waits() && self.is_log_ready()
    }

    fn is_log_ready(&self) -> bool {
        let in_flight = self.speculation.runs_after(self.context.raft.durable());
        in_flight < self.context.config.batches_in_flight_max
    }

    /// Proposes the whole batch now, regardless of the entries in flight.
    pub(super) fn seal_batch(&mut self) {
        self.propose_sealed(false);
    }

    /// Proposes the batch. With `allows_chunks`, a large transaction may enter the log in chunks,
    /// and its rest stays in the batch.
    fn propose_sealed(&mut self, allows_chunks: bool) {
        if self.speculation.batch().is_empty() || !self.context.takes_proposals() {
            return;
        }
        self.databases
            .large
            .propose_discards(&mut self.context, &mut self.speculation);
        let first = self.context.raft.last().next();
        let part_bytes = self.context.config.part_bytes;
        let limits = EntryLimits {
            part_bytes,
            has_deltas: self.deltas.has_slow_link(&self.context),
        };
        let logged = |database| self.databases.catalogue.logged_digest(database);
        let mut sealed = if allows_chunks {
            self.speculation.seal_next(limits, &logged)
        } else {
            self.speculation.seal_all(part_bytes, &logged)
        };
        let mut parts = std::mem::take(&mut sealed.parts);
        let Some((kind, payload)) = parts.pop() else {
            return;
        };
        let records = std::mem::take(&mut sealed.records);
        let index = LogIndex(first.0 + parts.len() as u64);
        parts.push((kind, self.with_records(index, payload, records)));
        let Some(last) = self.context.propose_all(parts) else {
            unreachable!("a leader accepts proposals");
        };
        self.deltas.request_bases(
            &mut self.context,
            &self.databases.catalogue,
            first,
            sealed.page_bytes,
        );
        let mut ends = Positions::default();
        for (database, end, digest_change) in &sealed.ends {
            self.databases.large.assert_no_chunks(*database);
            self.databases
                .proposed(*database, last, *end, *digest_change);
            ends.raise(*database, end.position);
        }
        self.speculation.proposed(first, last, sealed);
        self.clients.batch_sealed(
            &mut self.context,
            &self.databases.catalogue,
            &self.speculation,
            &ends,
        );
    }

    /// Adds write records to the payload that is about to be proposed as the entry `index`.
    fn with_records(&mut self, index: LogIndex, payload: Bytes, records: Records) -> Bytes {
        if records.is_empty() {
            return payload;
        }
        let is_in_flight = |owner| self.speculation.has_proposed_record(owner);
        let section = self.writes.encode_section(index, &records, is_in_flight);
        let payload = payload::append_writes(payload, &section);
        self.speculation.records_proposed(index, records, section);
        payload
    }

    /// A tagged request is about to drop its database, which commits no pages. A record without
    /// progress keeps a retry from dropping a later database of that name.
    pub(super) fn record_deletion(&mut self, request: RequestId) {
        let id = self.clients.write_id_of(request);
        let Some(id) = id.filter(|_| self.context.takes_proposals()) else {
            return;
        };
        self.seal_batch();
        let mut records = Records::default();
        records.add(id, Vec::new());
        let payload = self.with_records(self.context.raft.last().next(), Bytes::new(), records);
        self.context.propose_all(vec![(EntryKind::Data, payload)]);
    }
}
