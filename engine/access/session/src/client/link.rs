//! A client's end of its link to one leader.

use std::io::{self, ErrorKind, Read};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use ringlite_protocol::link::{Link, Side};
use ringlite_protocol::position::Position;
use ringlite_types::{Error, LogIndex, WriteIds};
use ringlite_wire::link::LinkEnd;

/// Larger than a frame.
const READ_BYTES: usize = 64 << 10;

pub(crate) struct ClientLink {
    pub(super) link: Link,
    /// The address of its leader.
    pub(super) leader: String,
    write_ids: WriteIds,
    sessions: AtomicU64,
    /// The highest index that a response has reported.
    index: AtomicU64,
    /// A position of its cluster and shard, which includes the commits of all earlier links.
    pub(super) position: OnceLock<Position>,
}

impl ClientLink {
    pub(super) fn new(leader: String, write_ids: WriteIds) -> Self {
        Self {
            link: Link::new(Side::Follower),
            leader,
            write_ids,
            sessions: AtomicU64::new(1),
            index: AtomicU64::new(0),
            position: OnceLock::new(),
        }
    }

    /// A position that includes all commits of this link and of the earlier ones.
    pub(super) fn newest_position(&self) -> Option<Position> {
        let mut position = *self.position.get()?;
        position.index = position.index.max(self.index.load(Ordering::Relaxed));
        Some(position)
    }

    /// Takes the position in the handshake. That of a former leader may lack earlier commits.
    pub(super) fn start_at(&self, mut position: Position, previous: Option<&Self>) {
        match previous.map(Self::newest_position) {
            Some(None) => return,
            Some(Some(old)) if (old.cluster, old.shard) == (position.cluster, position.shard) => {
                position.index = position.index.max(old.index);
            }
            _ => {}
        }
        self.position.get_or_init(|| position);
    }
}

impl LinkEnd for ClientLink {
    fn link(&self) -> &Link {
        &self.link
    }

    fn new_session_number(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    fn term(&self) -> u64 {
        0
    }

    fn rejection(&self) -> Option<&Error> {
        None
    }

    fn acknowledge(&self, index: u64) {
        self.index.fetch_max(index, Ordering::Relaxed);
        self.write_ids.raise_committed(LogIndex(index));
    }

    /// Write ids name the leader's term, so even the same leader needs a new link in the next one.
    fn note_not_leader(&self) {
        self.link.drain();
    }
}

/// The received bytes that are not a whole frame yet.
pub(super) struct Inbox {
    buffer: Vec<u8>,
    filled: usize,
}

impl Inbox {
    /// `unread` has arrived with the handshake.
    pub(super) fn new(link: &Link, mut unread: Vec<u8>) -> io::Result<Self> {
        let filled = unread.len();
        unread.resize(filled + READ_BYTES, 0);
        let mut inbox = Self {
            buffer: unread,
            filled,
        };
        inbox.deliver(link).map(|()| inbox)
    }

    /// Reads once, and gives the link the frames that are then complete.
    pub(super) fn receive(&mut self, link: &Link, mut stream: impl Read) -> io::Result<()> {
        match stream.read(&mut self.buffer[self.filled..])? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            read => self.filled += read,
        }
        self.deliver(link)
    }

    fn deliver(&mut self, link: &Link) -> io::Result<()> {
        let used = link.receive(&self.buffer[..self.filled], &mut Vec::new());
        let used = used.map_err(io::Error::other)?;
        self.buffer.copy_within(used..self.filled, 0);
        self.filled -= used;
        Ok(())
    }
}
