//! The member's state of an incoming snapshot, and its handling of each frame. All calls block on
//! the disk.

use std::io::{Error, ErrorKind, Result};

use bytes::Bytes;
use ringlite_entries::{DatabaseFile, SnapshotHead};
use ringlite_log::{Position, StagedFile, Staging, StagingArea, StorageError};
use ringlite_peers::frame::{self, Frame, delta};
use ringlite_raft::LogIndex;

use super::local_blocks::LocalBlocks;

/// An incoming snapshot.
#[derive(Debug)]
pub struct Arrival {
    head: SnapshotHead,
    staging: Staging,
    received_bytes: u64,
    own: LocalBlocks,
    consistent_from: Option<LogIndex>,
}

/// The result of processing a frame.
#[derive(Debug)]
pub enum Progress {
    /// These frames are sent to the leader, and its next frame is awaited.
    Responds(Vec<Frame>),
    /// The snapshot is complete and durable. Its head has the targets as of the end of the
    /// transfer, and omits the databases that were dropped in the meantime.
    Complete(SnapshotHead),
}

impl Arrival {
    /// Continues the earlier transfer of this snapshot, or starts over. Also returns the response
    /// to the offer. `blocks_ahead` is the number of its own blocks that the member hashes ahead of
    /// the transfer.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn begin(
        area: &StagingArea,
        head: SnapshotHead,
        blocks_ahead: usize,
    ) -> Result<(Self, Vec<Frame>)> {
        let mut bytes = Vec::new();
        frame::put_head(&mut bytes, &head);
        let bytes = Bytes::from(bytes);
        let staging = match area.resume().map_err(Error::other)? {
            Some(staging) if *staging.head() == bytes => staging,
            _ => area.begin(bytes).map_err(Error::other)?,
        };
        let response = Frame::Compare(staging.position());
        let mut arrival = Self {
            head,
            staging,
            received_bytes: 0,
            own: LocalBlocks::new(area.databases(), blocks_ahead),
            consistent_from: None,
        };
        let frames = arrival.with_hashes(Some(response));
        Ok((arrival, frames))
    }

    /// The position of the next expected data.
    pub fn position(&self) -> Position {
        self.staging.position()
    }

    /// Processes the next frame.
    ///
    /// # Errors
    /// A disk operation fails, or the frame is out of sequence.
    pub fn take(&mut self, frame: Frame) -> Result<Progress> {
        let at = self.position();
        let Some((database, suffix)) = self.head.file(at.file) else {
            return match frame {
                Frame::End { targets } if targets.len() == self.head.databases.len() => {
                    self.save()?;
                    Ok(Progress::Complete(self.final_head(targets)))
                }
                _ => Err(out_of_sequence()),
            };
        };
        let staged = StagedFile {
            database: database.id.0.0,
            suffix,
        };
        let response = match frame {
            Frame::Delta(delta) if delta.at == at => {
                let block_bytes = delta::block_bytes(database.page_size);
                let bytes = delta.expand(block_bytes, |at| self.own.get(at))?;
                self.write(staged, &bytes)
            }
            Frame::FileEnd { file, bytes } if (file, bytes) == (at.file, at.offset) => {
                self.staging.end_file(staged).map(|()| None)
            }
            Frame::FileGone { file } if file == at.file => {
                self.staging.skip_file(staged).map(|()| None)
            }
            _ => return Err(out_of_sequence()),
        };
        let response = response.map_err(Error::other)?;
        Ok(Progress::Responds(self.with_hashes(response)))
    }

    /// Stages a chunk, and returns its acknowledgement.
    fn write(
        &mut self,
        file: StagedFile,
        chunk: &[u8],
    ) -> std::result::Result<Option<Frame>, StorageError> {
        self.staging.write(file, chunk)?;
        self.received_bytes += chunk.len() as u64;
        let bytes = self.received_bytes;
        Ok(Some(Frame::Received { bytes }))
    }

    /// The response, followed by the hashes that are due.
    fn with_hashes(&mut self, response: Option<Frame>) -> Vec<Frame> {
        let mut frames = Vec::from_iter(response);
        frames.extend(self.own.advance(&self.head, self.staging.position()));
        frames
    }

    /// Makes the received data durable, so that the next connection can resume from here.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn save(&mut self) -> Result<()> {
        self.staging.save().map_err(Error::other)
    }

    /// For a complete snapshot that is not consistent yet: the last entry that it needs.
    pub fn consistent_from(&self) -> Option<LogIndex> {
        self.consistent_from
    }

    fn final_head(&mut self, targets: Vec<LogIndex>) -> SnapshotHead {
        let mut head = self.head.clone();
        for (file, target) in head.databases.iter_mut().zip(targets) {
            file.target = file.target.max(target);
        }
        // A database whose file was announced and not sent was dropped, as the log will confirm.
        let is_gone = |it: &mut DatabaseFile| !it.is_incomplete && !self.staging.has(it.id.0.0);
        let gone = Vec::from_iter(head.databases.extract_if(.., is_gone));
        // If a restore has replaced it, only the log has its successor.
        let files = head.databases.iter();
        let files = files.filter(|it| it.is_incomplete || it.target > it.applied);
        self.consistent_from = files.chain(&gone).map(|it| it.target).max();
        head
    }
}

pub(super) fn out_of_sequence() -> Error {
    Error::new(
        ErrorKind::InvalidData,
        "the received data does not follow the previous data",
    )
}
