//! Restores a database from a file.
//!
//! The file is replicated in chunks over many entries, concurrently with other work, and each node
//! stages them. The last entry installs the file. An abort, or the no-op entry of a new leader,
//! discards it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringlite_entries::payload::{DatabaseAct, RestoreId};
use ringlite_raft::LogIndex;
use ringlite_types::{BusyReason, DatabaseId, Error, SessionId};
use ringlite_vfs::{PageSize, PageSumsBuilder};
use rusqlite::ffi;

use super::content::has_digests;
use super::file::FileState;
use super::{Catalogue, check_name};
use crate::context::Context;
use crate::{DatabaseEffect, Effect, file_header};

/// The maximum number of concurrent restores.
const UPLOADS_MAX: usize = 4;
/// The maximum size of a chunk of a restored file. Each is committed before the next is sent, so
/// this also bounds the bytes that a restore has in flight.
pub const RESTORE_CHUNK_BYTES_MAX: usize = 1 << 20;

/// A file that arrives in committed entries, on every node.
#[derive(Debug)]
pub(crate) struct Arrival {
    file_bytes: u64,
    arrived_bytes: u64,
    /// For its digest, from its first chunk on.
    sums: Option<PageSumsBuilder>,
}

/// A file that a client uploads to this leader.
#[derive(Debug)]
struct Upload {
    restore: RestoreId,
    name: String,
    /// Whether it may replace a database.
    replace: bool,
    file_bytes: u64,
    /// The total size of all files whose uploads have overlapped with this one, and so share the
    /// log.
    logged_bytes_max: u64,
    sent_bytes: u64,
    last_active_tick: u64,
}

/// All restores in progress.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    arrivals: BTreeMap<RestoreId, Arrival>,
    /// On the leader, by the session that uploads the file.
    uploads: BTreeMap<SessionId, Upload>,
}

impl Restores {
    /// Whether no client is uploading a file.
    pub(super) fn no_uploads(&self) -> bool {
        self.uploads.is_empty()
    }

    /// Forgets all uploads after a loss of leadership.
    pub(super) fn forget_uploads(&mut self) {
        self.uploads.clear();
    }

    /// The bytes that this leader's clients have yet to upload.
    pub(super) fn bytes_to_come(&self) -> u64 {
        let uploads = self.uploads.values();
        let to_come = uploads.map(|upload| upload.file_bytes - upload.sent_bytes);
        to_come.fold(0, u64::saturating_add)
    }

    pub(crate) fn has_upload(&self, session: SessionId) -> bool {
        self.uploads.contains_key(&session)
    }

    pub(crate) fn take_arrival(&mut self, restore: RestoreId) -> Option<Arrival> {
        self.arrivals.remove(&restore)
    }

    /// The first entry of the oldest restore in progress. Its received chunks are durable only in
    /// the log, which must not be compacted from there on.
    pub(crate) fn oldest_restore(&self) -> Option<LogIndex> {
        self.arrivals.keys().next().map(|restore| restore.0)
    }

    /// Proposes the start of a restore. Returns its entry, or `None` if Raft has stepped down.
    pub(crate) fn begin_upload(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        session: SessionId,
        name: String,
        file_bytes: u64,
        replace: bool,
    ) -> Result<Option<LogIndex>, Error> {
        if self.uploads.contains_key(&session) {
            return Err(Error::misuse(
                ffi::SQLITE_MISUSE,
                "a restore is already in progress on this connection",
            ));
        }
        check_name(context, &name)?;
        match replace && catalogue.find_live(&name).is_some() {
            true => {}
            false if replace => catalogue.check_one_more(context)?,
            false => catalogue.check_is_free(context, &name)?,
        }
        if self.uploads.len() >= UPLOADS_MAX {
            return Err(Error::busy(BusyReason::Restores));
        }
        // Until the restore ends, the log holds a second copy of the file.
        let all_bytes = file_bytes.saturating_add(self.bytes_to_come());
        context.check_space_for_restores(all_bytes.saturating_mul(2))?;
        let Some(index) = catalogue.propose_act(context, DatabaseAct::BeginRestore { file_bytes })
        else {
            return Ok(None);
        };
        let mut logged_bytes_max = file_bytes;
        for other in self.uploads.values_mut() {
            logged_bytes_max = logged_bytes_max.saturating_add(other.file_bytes);
            other.logged_bytes_max = other.logged_bytes_max.saturating_add(file_bytes);
        }
        self.uploads.insert(
            session,
            Upload {
                restore: RestoreId(index),
                name,
                replace,
                file_bytes,
                logged_bytes_max,
                sent_bytes: 0,
                last_active_tick: context.now,
            },
        );
        Ok(Some(index))
    }

    /// Checks the next chunk of an upload, and returns the act to propose for it.
    pub(crate) fn take_chunk(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        session: SessionId,
        bytes: Bytes,
    ) -> Result<DatabaseAct, Error> {
        if let Err(error) = context.check_space_for_restores(1) {
            // Other writes have taken the free space. Aborting the restore frees some on every
            // node.
            self.abort_upload(context, catalogue, session);
            return Err(error);
        }
        let upload = self.uploads.get_mut(&session).ok_or_else(no_restore)?;
        let (restore, offset) = (upload.restore, upload.sent_bytes);
        match checked_chunk(bytes, offset, upload.file_bytes) {
            Ok(bytes) => {
                upload.sent_bytes += bytes.len() as u64;
                upload.last_active_tick = context.now;
                Ok(DatabaseAct::RestoreChunk {
                    restore,
                    offset,
                    bytes,
                })
            }
            Err(reason) => {
                self.abort_upload(context, catalogue, session);
                Err(invalid_file(reason))
            }
        }
    }

    /// Ends a complete upload. Returns its restore, the database that it replaces, and its name.
    pub(crate) fn finish_upload(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        session: SessionId,
    ) -> Result<(RestoreId, Option<DatabaseId>, String), Error> {
        let uploads = &self.uploads;
        let upload = uploads.get(&session).ok_or_else(no_restore)?;
        let (restore, name) = (upload.restore, upload.name.clone());
        let replaces = catalogue.find_live(&name);
        let rejected = if upload.sent_bytes != upload.file_bytes || upload.sent_bytes == 0 {
            Some(invalid_file("its end is missing"))
        } else if catalogue.is_creating(&name) || (replaces.is_some() && !upload.replace) {
            // The database was created after the restore began.
            catalogue.check_is_free(context, &name).err()
        } else if replaces.is_none() {
            catalogue.check_one_more(context).err()
        } else {
            None
        };
        if let Some(error) = rejected {
            self.abort_upload(context, catalogue, session);
            return Err(error);
        }
        self.uploads.remove(&session);
        Ok((restore, replaces, name))
    }

    /// Aborts the restore of a session, if there is one.
    pub(crate) fn abort_upload(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        session: SessionId,
    ) {
        if let Some(Upload { restore, .. }) = self.uploads.remove(&session) {
            // If leadership is lost, the next leader's no-op entry aborts it.
            catalogue.propose_act(context, DatabaseAct::AbortRestore { restore });
        }
    }

    /// Aborts a restore that the leader's own disk cannot store, since its final entry would stop
    /// every node with the same problem. Returns the session and the error to report to it.
    pub(crate) fn restore_failed(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        restore: RestoreId,
    ) -> Option<(SessionId, Error)> {
        let uploads = &self.uploads;
        let mut sessions = uploads
            .iter()
            .filter(|(_, upload)| upload.restore == restore);
        let (&session, _) = sessions.next()?;
        self.abort_upload(context, catalogue, session);
        let reason = "the leader could not write it to disk; the leader's log has the cause";
        Some((session, invalid_file(reason)))
    }

    /// Aborts the restores that were abandoned while nothing could be proposed.
    pub(crate) fn abort_orphaned_restores(&self, context: &mut Context, catalogue: &mut Catalogue) {
        let uploads = self.uploads.values();
        let wanted: BTreeSet<_> = uploads.map(|upload| upload.restore).collect();
        let arrivals = self.arrivals.keys().copied();
        let orphaned: Vec<_> = arrivals.filter(|id| !wanted.contains(id)).collect();
        for restore in orphaned {
            // This has no effect on a restore whose final entry is already in the log.
            catalogue.propose_act(context, DatabaseAct::AbortRestore { restore });
        }
    }

    /// Aborts the restores whose clients have idled for too long, or for which the log has grown
    /// too long, since all nodes retain it from their start. Returns each session and the error to
    /// report.
    pub(crate) fn expire_uploads(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
    ) -> Vec<(SessionId, Error)> {
        let latest = context
            .now
            .saturating_sub(context.config.restore_idle_ticks);
        let reason_to_end = |upload: &Upload| {
            if upload.last_active_tick < latest {
                return Some("the restore idled too long and was discarded; begin it again");
            }
            let is_too_long = context
                .log_window
                .is_held_too_long(upload.restore.0, upload.logged_bytes_max);
            is_too_long.then_some(
                "the restore was discarded because the upload was so slow that the log, which all \
                 nodes keep until it ends, grew too long; begin it again from closer to the \
                 leader, or under less write load",
            )
        };
        let uploads = self.uploads.iter();
        let ended: Vec<_> = uploads
            .filter_map(|(session, upload)| Some((*session, reason_to_end(upload)?)))
            .collect();
        let abort = |(session, reason)| {
            self.abort_upload(context, catalogue, session);
            (session, Error::misuse(ffi::SQLITE_ABORT, reason))
        };
        ended.into_iter().map(abort).collect()
    }

    /// Applies the start of a restore.
    pub(crate) fn restore_begun(
        &mut self,
        context: &mut Context,
        restore: RestoreId,
        file_bytes: u64,
    ) {
        let arrival = Arrival {
            file_bytes,
            arrived_bytes: 0,
            sums: None,
        };
        self.arrivals.insert(restore, arrival);
        context
            .effects
            .push_back(DatabaseEffect::BeginRestore { restore }.into());
    }

    /// Discards the received part of a file.
    pub(crate) fn restore_aborted(&mut self, context: &mut Context, restore: RestoreId) {
        if self.arrivals.remove(&restore).is_some() {
            context
                .effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
        }
    }

    pub(crate) fn chunk_arrived(
        &mut self,
        context: &mut Context,
        restore: RestoreId,
        offset: u64,
        bytes: Bytes,
    ) {
        let Some(arrival) = self.arrivals.get_mut(&restore) else {
            return;
        };
        if offset != arrival.arrived_bytes {
            let reason = format!(
                "restore {} expected the bytes from offset {}, but received those from {offset}: \
                 this is a bug",
                restore.0, arrival.arrived_bytes
            );
            context.effects.push_back(Effect::Halt { reason });
            return;
        }
        if offset == 0 && has_digests(context, restore.0) {
            arrival.sums = file_header::page_size(&bytes).map(PageSumsBuilder::new);
        }
        if let Some(sums) = &mut arrival.sums {
            sums.update(&bytes);
        }
        arrival.arrived_bytes += bytes.len() as u64;
        context
            .effects
            .push_back(DatabaseEffect::WriteRestore { restore, bytes }.into());
    }

    /// Discards all unfinished restores, which a new leader will never complete.
    pub(super) fn discard_restores(&mut self, context: &mut Context) {
        for (restore, _) in std::mem::take(&mut self.arrivals) {
            context
                .effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
        }
    }
}

impl Catalogue {
    /// Turns a restored file into the database `id`. Returns false if the node has to halt instead.
    pub(crate) fn install_restored(
        &mut self,
        context: &mut Context,
        id: DatabaseId,
        restore: RestoreId,
        arrival: &Arrival,
        name: &str,
        is_optional: bool,
    ) -> bool {
        // The real page size is read from the file when it is opened.
        let page_size = PageSize::DEFAULT;
        let file = FileState::new(id.0, id.0);
        let digest = arrival.sums.as_ref().map(PageSumsBuilder::content_digest);
        if arrival.arrived_bytes != arrival.file_bytes
            || !self.insert(id, name, page_size, Some(restore.0), file, digest)
        {
            // The leader checked both before it proposed the entry.
            let reason = format!(
                "the file of restore {} cannot be installed: this is a bug",
                restore.0
            );
            context.effects.push_back(Effect::Halt { reason });
            return false;
        }
        let finish = DatabaseEffect::FinishRestore {
            restore,
            id,
            name: name.to_owned(),
            is_optional,
        };
        context.effects.push_back(finish.into());
        true
    }
}

/// Validates a chunk of a file, and returns it as it enters the log.
fn checked_chunk(bytes: Bytes, offset: u64, file_bytes: u64) -> Result<Bytes, &'static str> {
    if bytes.is_empty() || bytes.len() > RESTORE_CHUNK_BYTES_MAX {
        return Err("its chunks must have 1 byte to 1 MiB");
    }
    if bytes.len() as u64 > file_bytes - offset {
        return Err("it is longer than was announced when the restore began");
    }
    if offset > 0 {
        return Ok(bytes);
    }
    file_header::check_header(&bytes, file_bytes)?;
    file_header::check_whole(&bytes, file_bytes)?;
    let mut bytes = Vec::from(bytes);
    file_header::set_wal_mode(&mut bytes);
    Ok(bytes.into())
}

fn no_restore() -> Error {
    Error::misuse(
        ffi::SQLITE_MISUSE,
        "no restore is in progress on this connection; begin it again",
    )
}

fn invalid_file(reason: &str) -> Error {
    Error::misuse(
        ffi::SQLITE_NOTADB,
        format!("the file cannot be restored: {reason}"),
    )
}
