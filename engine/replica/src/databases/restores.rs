//! Restores a database from a file.
//!
//! The file is replicated in chunks over many entries, concurrently with other work, and each node
//! stages them. The last entry installs the file. An abort, or the no-op entry of a new leader,
//! discards it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringlite_raft::LogIndex;
use ringlite_vfs::PageSize;
use rusqlite::ffi;

use super::file::FileState;
use super::lifecycle::gone;
use crate::error::BusyReason;
use crate::error::REPLACED;
use crate::payload::{DatabaseAct, RestoreId};
use crate::request::{Reply, RequestId, SessionId, Until};
use crate::{DatabaseEffect, DatabaseId, Effect, Error, Replica, file_header};

/// How many files may be restored at once.
const UPLOADS_MAX: usize = 4;
/// The longest piece of a restored file that is taken. Each waits for its commit before the next
/// one is sent, so that this is also what a restore has in flight.
pub const RESTORE_CHUNK_BYTES_MAX: usize = 1 << 20;

/// A file that arrives in committed entries, on every node.
#[derive(Debug)]
struct Arrival {
    file_bytes: u64,
    arrived_bytes: u64,
}

/// A file that a client of this leader sends.
#[derive(Debug)]
struct Upload {
    restore: RestoreId,
    name: String,
    /// Whether it may replace a database.
    replace: bool,
    file_bytes: u64,
    /// Of all files that have been on their way at the same time, which share the log.
    logged_bytes_max: u64,
    sent_bytes: u64,
    last_active_tick: u64,
}

/// All restores under way.
#[derive(Debug, Default)]
pub(super) struct Restores {
    arrivals: BTreeMap<RestoreId, Arrival>,
    /// On the leader, by the session that sends the file.
    uploads: BTreeMap<SessionId, Upload>,
}

impl Restores {
    /// Whether no client sends a file.
    pub(super) fn no_uploads(&self) -> bool {
        self.uploads.is_empty()
    }

    /// Leadership is lost: nobody sends here any more.
    pub(super) fn forget_uploads(&mut self) {
        self.uploads.clear();
    }

    /// What the clients of this leader have still to send.
    pub(super) fn bytes_to_come(&self) -> u64 {
        let uploads = self.uploads.values();
        let to_come = uploads.map(|upload| upload.file_bytes - upload.sent_bytes);
        to_come.fold(0, u64::saturating_add)
    }

    fn oldest(&self) -> Option<LogIndex> {
        self.arrivals.keys().next().map(|restore| restore.0)
    }
}

impl Replica {
    /// The first entry of the oldest restore under way: what has arrived of its file is in the log
    /// only, which must not be cut from there on.
    pub fn oldest_restore(&self) -> Option<LogIndex> {
        self.databases.restores.oldest()
    }

    /// Whether a session restores a file, or has still to be told why it does so no more.
    pub fn has_restore(&self, session: SessionId) -> bool {
        self.databases.restores.uploads.contains_key(&session) || self.is_word_left(session)
    }

    pub(crate) fn begin_upload(
        &mut self,
        id: RequestId,
        name: String,
        file_bytes: u64,
        replace: bool,
    ) -> Result<(), Error> {
        if self.databases.restores.uploads.contains_key(&id.session) {
            return Err(Error::misuse(
                ffi::SQLITE_MISUSE,
                "a restore is already in progress on this connection",
            ));
        }
        self.check_name(&name)?;
        match replace && self.databases.catalogue.find_lasting(&name).is_some() {
            true => {}
            false if replace => self.check_one_more()?,
            false => self.check_is_free(&name)?,
        }
        if self.databases.restores.uploads.len() >= UPLOADS_MAX {
            return Err(Error::busy(BusyReason::Restores));
        }
        // Until its end, the log has the file, too.
        let all_bytes = file_bytes.saturating_add(self.databases.restores.bytes_to_come());
        self.check_room_for_restores(all_bytes.saturating_mul(2))?;
        let Some(index) = self.propose_act(DatabaseAct::BeginRestore { file_bytes }) else {
            self.refuse(id, self.not_leader());
            return Ok(());
        };
        let mut logged_bytes_max = file_bytes;
        for other in self.databases.restores.uploads.values_mut() {
            logged_bytes_max = logged_bytes_max.saturating_add(other.file_bytes);
            other.logged_bytes_max = other.logged_bytes_max.saturating_add(file_bytes);
        }
        self.databases.restores.uploads.insert(
            id.session,
            Upload {
                restore: RestoreId(index),
                name,
                replace,
                file_bytes,
                logged_bytes_max,
                sent_bytes: 0,
                last_active_tick: self.now,
            },
        );
        self.answer(id, Ok(Reply::Done), Until::Committed(index));
        Ok(())
    }

    pub(crate) fn take_chunk(&mut self, id: RequestId, bytes: Bytes) -> Result<(), Error> {
        if let Err(error) = self.check_room_for_restores(1) {
            // Others have taken the room that there was. The end of the restore makes some on every
            // node.
            self.abort_upload(id.session);
            return Err(error);
        }
        let upload = self
            .databases
            .restores
            .uploads
            .get_mut(&id.session)
            .ok_or_else(no_restore)?;
        let (restore, offset) = (upload.restore, upload.sent_bytes);
        match checked_chunk(bytes, offset, upload.file_bytes) {
            Ok(bytes) => {
                upload.sent_bytes += bytes.len() as u64;
                upload.last_active_tick = self.now;
                let act = DatabaseAct::RestoreChunk {
                    restore,
                    offset,
                    bytes,
                };
                self.propose_and_answer(id, act);
                Ok(())
            }
            Err(reason) => {
                self.abort_upload(id.session);
                Err(refused_file(reason))
            }
        }
    }

    pub(crate) fn finish_upload(&mut self, id: RequestId) -> Result<(), Error> {
        let uploads = &mut self.databases.restores.uploads;
        let upload = uploads.get(&id.session).ok_or_else(no_restore)?;
        let name = upload.name.clone();
        let replaces = self.databases.catalogue.find_lasting(&name);
        let refused = if upload.sent_bytes != upload.file_bytes || upload.sent_bytes == 0 {
            Some(refused_file("its end is missing"))
        } else if self.databases.catalogue.is_creating(&name)
            || (replaces.is_some() && !upload.replace)
        {
            // It has come into being since the restore began.
            self.check_is_free(&name).err()
        } else if replaces.is_none() {
            self.check_one_more().err()
        } else {
            None
        };
        if let Some(error) = refused {
            self.abort_upload(id.session);
            return Err(error);
        }
        let Some(Upload { restore, .. }) = self.databases.restores.uploads.remove(&id.session)
        else {
            return Ok(());
        };
        self.seal_batch();
        let act = DatabaseAct::FinishRestore {
            restore,
            replaces,
            name: name.clone(),
        };
        self.propose_and_answer(id, act);
        if let Some(database) = replaces {
            self.end_sessions_of(database, &gone(&name, REPLACED));
        }
        Ok(())
    }

    /// Ends the restore of a session, if there is one.
    pub(crate) fn abort_upload(&mut self, session: SessionId) {
        if let Some(Upload { restore, .. }) = self.databases.restores.uploads.remove(&session) {
            // Without leadership the next leader's no-op does it.
            self.propose_act(DatabaseAct::AbortRestore { restore });
        }
    }

    /// A leader gives a restore up that its own disk does not take: its end, once in the log, would
    /// stop each node of which the same is true.
    pub(crate) fn restore_failed(&mut self, restore: RestoreId) {
        let uploads = &self.databases.restores.uploads;
        let mut sessions = uploads
            .iter()
            .filter(|(_, upload)| upload.restore == restore);
        if let Some((&session, _)) = sessions.next() {
            self.abort_upload(session);
            let reason = "the leader's disk does not take it, and the leader's log tells why";
            self.leave_word(session, refused_file(reason));
        }
    }

    /// Ends restores that were given up while nothing could be proposed.
    pub(crate) fn abort_deserted_restores(&mut self) {
        let uploads = self.databases.restores.uploads.values();
        let wanted: BTreeSet<_> = uploads.map(|upload| upload.restore).collect();
        let arrivals = self.databases.restores.arrivals.keys().copied();
        let deserted: Vec<_> = arrivals.filter(|id| !wanted.contains(id)).collect();
        for restore in deserted {
            // For one whose end is in the log already this comes too late to do anything.
            self.propose_act(DatabaseAct::AbortRestore { restore });
        }
    }

    /// Ends restores whose clients have said nothing for too long, or for which the log, which all
    /// nodes keep from their beginning on, has become too long.
    pub(crate) fn expire_uploads(&mut self) {
        let latest = self.now.saturating_sub(self.config.restore_idle_ticks);
        let reason_to_end = |upload: &Upload| {
            if upload.last_active_tick < latest {
                return Some("the restore idled too long and was discarded; begin it again");
            }
            let is_too_long = self
                .log_window
                .is_held_too_long(upload.restore.0, upload.logged_bytes_max);
            is_too_long.then_some(
                "the restore was discarded because the upload was so slow that the log, which all \
                 nodes keep until it ends, grew too long; begin it again from closer to the \
                 leader, or under less write load",
            )
        };
        let uploads = self.databases.restores.uploads.iter();
        let ended: Vec<_> = uploads
            .filter_map(|(session, upload)| Some((*session, reason_to_end(upload)?)))
            .collect();
        for (session, reason) in ended {
            self.abort_upload(session);
            let error = Error::misuse(ffi::SQLITE_ABORT, reason);
            self.leave_word(session, error);
        }
    }

    /// A file begins to arrive.
    pub(super) fn restore_begun(&mut self, restore: RestoreId, file_bytes: u64) {
        let arrival = Arrival {
            file_bytes,
            arrived_bytes: 0,
        };
        self.databases.restores.arrivals.insert(restore, arrival);
        self.effects
            .push_back(DatabaseEffect::BeginRestore { restore }.into());
    }

    /// What has arrived of a file is discarded.
    pub(super) fn restore_aborted(&mut self, restore: RestoreId) {
        if self.databases.restores.arrivals.remove(&restore).is_some() {
            self.effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
        }
    }

    pub(crate) fn chunk_arrived(&mut self, restore: RestoreId, offset: u64, bytes: Bytes) {
        let Some(arrival) = self.databases.restores.arrivals.get_mut(&restore) else {
            return;
        };
        if offset != arrival.arrived_bytes {
            let reason = format!(
                "restore {} expected the bytes from offset {}, but received those from {offset}: \
                 this is a bug",
                restore.0, arrival.arrived_bytes
            );
            self.effects.push_back(Effect::Halt { reason });
            return;
        }
        arrival.arrived_bytes += bytes.len() as u64;
        self.effects
            .push_back(DatabaseEffect::WriteRestore { restore, bytes }.into());
    }

    pub(crate) fn file_arrived(
        &mut self,
        id: DatabaseId,
        restore: RestoreId,
        replaces: Option<DatabaseId>,
        name: &str,
    ) {
        let arrival = self.databases.restores.arrivals.remove(&restore);
        if self
            .databases
            .catalogue
            .find(name)
            .is_some_and(|found| found >= id)
        {
            // An earlier life has done it, and the file has gone on since, or the name.
            self.effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
            return;
        }
        // Also where the log begins behind the restore's beginning. It may still hold the creation
        // of what was replaced, and nothing else tells its end.
        if let Some(database) = replaces {
            self.remove_database(database, REPLACED);
        }
        let Some(arrival) = arrival else {
            // The manifest names the new database, unless a later entry ends it.
            return;
        };
        if arrival.arrived_bytes != arrival.file_bytes
            || !self
                .databases
                .catalogue
                // Its pages have the size that its file tells when it is opened.
                .insert(
                    id,
                    name,
                    PageSize::DEFAULT,
                    Some(restore.0),
                    FileState::new(id.0, id.0),
                )
        {
            // The leader has looked before it proposed this.
            let reason = format!(
                "the file of restore {} has no place: this is a bug",
                restore.0
            );
            self.effects.push_back(Effect::Halt { reason });
            return;
        }
        self.effects.push_back(
            DatabaseEffect::FinishRestore {
                restore,
                id,
                name: name.to_owned(),
            }
            .into(),
        );
        self.resume_opening(name);
    }

    /// A new leader has begun: nobody will finish what its predecessor has begun.
    pub(super) fn discard_restores(&mut self) {
        for (restore, _) in std::mem::take(&mut self.databases.restores.arrivals) {
            self.effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
        }
    }
}

/// A piece of a file as it goes into the log, or why the file cannot be taken.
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

fn refused_file(reason: &str) -> Error {
    Error::misuse(
        ffi::SQLITE_NOTADB,
        format!("the file cannot be restored: {reason}"),
    )
}
