//! Dispatches the replica's effects to the parts of the shard that perform them.

use std::ops::Range;
use std::rc::Rc;

use ringlite_entries::SnapshotHead;
use ringlite_log::Manifest;
use ringlite_raft::{Entry, IoId, LogIndex, NodeId};
use ringlite_replica::request::Replied;
use ringlite_replica::{DatabaseEffect, Effect, Input, Offer};
use ringlite_runtime::executor;
use ringlite_types::{DatabaseId, RequestId};
use ringlite_vfs::{CommitPoint, Database};

use super::{Shard, long_work, time_of};

impl Shard {
    /// Performs the effects that are pending outside an iteration.
    pub(super) fn perform_pending(self: &Rc<Self>) {
        loop {
            let effect = self.driver.borrow_mut().next_effect();
            match effect {
                Some(effect) => self.perform(effect),
                None => return,
            }
        }
    }

    pub(super) fn perform(self: &Rc<Self>, effect: Effect) {
        let changes_users = self.users.is_changed_by(&effect);
        self.dispatch(effect);
        if changes_users {
            self.users.publish();
        }
    }

    fn dispatch(self: &Rc<Self>, effect: Effect) {
        match effect {
            Effect::Run {
                request,
                work,
                may_write,
            } => self.run(request, work, may_write),
            Effect::StopRun { session, reason } => self.sql.borrow().stop(session, reason),
            Effect::ReadFrames { offer, frames } => self.read_frames(offer, frames),
            Effect::ReadBases(bases) => self.bases.read(&self.sql.borrow(), bases),
            Effect::Reply { request, replied } => self.deliver(request, replied),
            Effect::Send { to, message, .. } => self.peers.send(to, &message),
            Effect::Append {
                io,
                truncate_from,
                entries,
                commit,
            } => self.append(io, truncate_from, entries, commit),
            Effect::SaveHardState { io, hard_state } => self.writer.save(io, hard_state),
            Effect::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            } => self.read_entries(peer, from, up_to, bytes_max),
            Effect::SaveManifest {
                base,
                owed,
                configuration,
                databases,
                writes,
            } => {
                let sql = self.sql.borrow();
                (self.manifest).save(&sql, (base, owed), configuration, databases, writes);
            }
            Effect::Checkpoint { database, ends } => self.start_checkpoint(database, &ends),
            Effect::EndIdle {
                session,
                ticks,
                why,
            } => self.end_idle(session, ticks, why),
            Effect::ReportIdle { session } => self.report_idle(session),
            Effect::EndReads {
                database,
                ticks,
                reason,
            } => self.readers.end_reads(database, time_of(ticks), reason),
            Effect::ProbeSpace => self.disk.probe(),
            Effect::CompactLog { up_to } => self.manifest.compact_log(up_to),
            Effect::SetMembers { members } => self.set_members(&members),
            Effect::SendSnapshot { to, head } => self.snapshot_sender.start(to, head),
            Effect::InstallSnapshot { head } => self.install_snapshot(head),
            Effect::SnapshotEnded { outcome } => self.snapshot_receiver.finish(outcome),
            Effect::Halt { reason } => self.halt(reason),
            Effect::Database(effect) => self.perform_in_sql(effect),
            Effect::RemoveDatabase { database } => self.remove_database(database),
            Effect::RestartWal {
                database,
                waits_for_readers,
            } => self.restart_wal(database, waits_for_readers),
            Effect::Digest {
                request,
                database,
                at,
                applied,
            } => self.reply_with_digest(request, database, &at, applied),
        }
    }

    fn read_frames(&self, offer: Offer, frames: Range<usize>) {
        long_work::read_frames(&self.sql.borrow(), &self.replica, offer, frames);
    }

    fn append(
        &self,
        io: IoId,
        truncate_from: Option<LogIndex>,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        self.activity.keep_cores_awake();
        self.times.appended(&entries);
        self.writer.append(io, truncate_from, entries, commit);
    }

    fn start_checkpoint(&self, database: DatabaseId, ends: &[(LogIndex, CommitPoint)]) {
        self.checkpoints.start(&self.sql.borrow(), database, ends);
    }

    fn restart_wal(&self, database: DatabaseId, waits_for_readers: bool) {
        self.times.wal_restarts.begin();
        let restarted = self.sql.borrow().restart_wal(database, waits_for_readers);
        self.times.wal_restarts.end();
        self.replica.step(restarted);
    }

    fn perform_in_sql(&self, effect: DatabaseEffect) {
        self.times.observe(&effect, &self.replica);
        self.watches.observe(&effect);
        if let DatabaseEffect::FileChecked {
            database,
            is_right: false,
        } = effect
        {
            self.readers.forget(database);
            self.watches.end(Some(database));
        }
        let result = self.sql.borrow_mut().perform(effect);
        match result {
            Ok(None) => {}
            Ok(Some(input)) => {
                // A file that is opened at startup may have been left by a killed process.
                if let Input::Opened { database, .. } = input {
                    self.manifest.sync_before_next_save(database);
                }
                self.replica.step(input);
            }
            Err(error) => self.halted.database_failed(&error),
        }
    }

    fn set_members(&self, members: &[ringlite_entries::Member]) {
        if self.place().is_first() {
            let addresses = members.iter().map(|member| member.address.clone());
            self.shards.set_members(addresses);
            self.publish_settings();
        }
        self.members.set(members);
    }

    fn remove_database(&self, database: DatabaseId) {
        self.readers.forget(database);
        self.watches.end(Some(database));
        self.manifest.sync_before_next_save(database);
        match self.sql.borrow_mut().remove_database(database) {
            Ok(removed) => free_in_background(removed),
            Err(error) => self.halted.database_failed(&error),
        }
    }

    /// Replaces the log and all databases with a snapshot that is completely staged.
    fn install_snapshot(self: &Rc<Self>, head: SnapshotHead) {
        if let Err(error) = self.sql.borrow().set_aside_unlisted(&head.databases) {
            return self
                .halted
                .raise(format!("cannot install a snapshot: {error}"));
        }
        let shard = Rc::clone(self);
        executor::spawn(async move {
            let keeps_files = match shard.snapshot_receiver.begin_install(&head).await {
                Ok(keeps_files) => keeps_files,
                Err(error) => return shard.halt(format!("cannot install a snapshot: {error}")),
            };
            let replace_databases = |manifest: &Manifest| {
                shard.readers.replace_all();
                shard.watches.end(None);
                let mut sql = shard.sql.borrow_mut();
                if keeps_files {
                    sql.close_databases()?;
                } else {
                    free_in_background(sql.remove_databases(&manifest.databases)?);
                }
                Ok(shard.snapshot_receiver.area().install(manifest)?)
            };
            let (manifest, writer) = (&shard.manifest, &shard.writer);
            let installed = manifest.install_snapshot(head, writer, keeps_files, replace_databases);
            installed.await;
            shard.snapshot_receiver.end_install();
        })
        .detach();
    }

    fn reply_with_digest(
        self: &Rc<Self>,
        request: RequestId,
        database: DatabaseId,
        at: &CommitPoint,
        applied: LogIndex,
    ) {
        let pages = self.sql.borrow().pin_pages(database, at, applied);
        let digest = match pages.and_then(|pages| self.digests.start(pages)) {
            Ok(digest) => digest,
            Err(error) => return self.deliver(request, Replied::without_session(Err(error))),
        };
        let shard = Rc::clone(self);
        executor::spawn(async move {
            let is_awaited = || shard.is_awaited(request);
            let reply = digest.finish((&shard.replica, database), is_awaited).await;
            shard.deliver(request, Replied::without_session(reply));
        })
        .detach();
    }

    fn read_entries(&self, peer: NodeId, from: LogIndex, up_to: LogIndex, bytes_max: usize) {
        let (log, replica) = (Rc::clone(&self.log), self.replica.clone());
        executor::spawn(async move {
            let entries = log.read(from, up_to, bytes_max).await;
            // The log itself may be intact. The replica gets no entries, and retries after a tick.
            let entries = entries.unwrap_or_else(|error| {
                error!("cannot read entries from {from} for {peer}: {error}");
                Vec::new()
            });
            replica.push_quietly(Input::EntriesRead { peer, entries });
        })
        .detach();
    }
}

/// Frees the disk blocks of removed databases on the blocking pool.
fn free_in_background(removed: impl IntoIterator<Item = Database> + Send + 'static) {
    let free = move || removed.into_iter().for_each(Database::free);
    executor::spawn(executor::unblock(free)).detach();
}
