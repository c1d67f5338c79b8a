//! Collects transactions, and sends them in requests of a size that the receiver accepts.
//!
//! A transaction that has to be split becomes one item for each event. Its cursors then do not
//! depend on how the items are grouped, so a receiver recognises them after a failover.

use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write};
use std::ops::Range;
use std::path::PathBuf;

use serde_json::json;
use tempfile::SpooledTempFile;

use super::event::{Event, put_event, put_without_rows};
use super::failure::Result;

/// More than this goes to a file.
const MEMORY_BYTES_MAX: usize = 1 << 20;
/// The size of the requests for a split transaction. One with derived events, which can stand for
/// whole tables, is always split above this size.
const PART_BYTES_MAX: u64 = 1 << 20;
/// After so many accepted requests, a size limit is doubled, in case the receiver's was raised.
const PROBE_EVERY: u64 = 64;

/// The way to the receiver.
pub(super) trait Link {
    /// Retries until the body is delivered. Returns false if it is too large.
    fn send(&self, body: &mut SpooledTempFile) -> Result<bool>;
    /// Makes one attempt. If it fails, reports why, waits and returns false.
    fn send_once(&self, body: &mut SpooledTempFile) -> Result<bool>;
    /// Reports that an event was delivered without its rows.
    fn report_omission(&self);
}

/// The fields of a transaction that are known at its start.
#[derive(Clone, Default)]
pub(super) struct Header {
    pub(super) index: u64,
    pub(super) time_ms: u64,
    /// The prefix of the cursors of its events, if it is split.
    pub(super) first_cursor: String,
}

#[derive(Clone, Default)]
struct Commit {
    header: Header,
    /// `None` until it has ended.
    cursor: Option<String>,
    /// Its unsent events in the spool.
    lines: Range<u64>,
    events_sent: u64,
    has_derived: bool,
    is_split: bool,
}

pub(super) struct Outbox<'a> {
    link: &'a dyn Link,
    /// The start of each body.
    envelope: String,
    directory: PathBuf,
    /// A line for each event.
    spool: SpooledTempFile,
    ended: Vec<Commit>,
    open: Commit,
    /// Only a single transaction or event is sent in a larger request.
    bytes_max: u64,
    accepted: u64,
}

impl<'a> Outbox<'a> {
    pub(super) fn new(
        link: &'a dyn Link,
        node_id: u64,
        service_id: Option<&str>,
        directory: PathBuf,
    ) -> Self {
        let service = service_id.map(|id| format!(r#""service_id":{},"#, json!(id)));
        let service = service.unwrap_or_default();
        Self {
            link,
            envelope: format!(r#"{{{service}"node_id":"{node_id}","payload":["#),
            spool: tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, &directory),
            directory,
            ended: Vec::new(),
            open: Commit::default(),
            bytes_max: u64::MAX,
            accepted: 0,
        }
    }

    pub(super) fn begin(&mut self, header: Header) -> Result<()> {
        let start = self.spool.stream_position()?;
        self.open = Commit {
            header,
            lines: start..start,
            ..Commit::default()
        };
        Ok(())
    }

    /// Adds an event to the open transaction. It may send earlier ones.
    pub(super) fn push(&mut self, event: Event<'_>) -> Result<()> {
        self.open.has_derived |= event.is_derived;
        if self.open.has_derived && self.open.bytes() > PART_BYTES_MAX {
            self.open.is_split = true;
            self.flush()?;
        }
        let mut line = BufWriter::new(&mut self.spool);
        event.put_line(&mut line)?;
        self.open.lines.end = line.stream_position()?;
        Ok(())
    }

    /// Ends the open transaction. One without events is omitted.
    pub(super) fn end(&mut self, cursor: String) {
        let mut commit = std::mem::take(&mut self.open);
        commit.cursor = Some(cursor);
        self.ended.extend((commit.bytes() > 0).then_some(commit));
    }

    /// Delivers all events.
    pub(super) fn flush(&mut self) -> Result<()> {
        let mut commits = std::mem::take(&mut self.ended);
        let mut rest = &mut commits[..];
        while !rest.is_empty() {
            let count = if rest[0].is_split {
                self.send_split(&mut rest[0]).map(|()| 1)?
            } else {
                self.send_whole(rest)?
            };
            rest = &mut rest[count..];
        }
        let mut open = std::mem::take(&mut self.open);
        self.send_split(&mut open)?;
        (self.open, self.spool) = (open, self.temporary_file());
        self.open.lines = 0..0;
        Ok(())
    }

    /// Sends one request with the first transactions, and returns how many were delivered.
    fn send_whole(&mut self, commits: &mut [Commit]) -> Result<usize> {
        let start = commits[0].lines.start;
        let fits = |it: &&Commit| !it.is_split && it.lines.end - start <= self.bytes_max;
        let count = commits.iter().take_while(fits).count().max(1);
        let mut body = self.begin_body()?;
        for (number, commit) in commits[..count].iter().enumerate() {
            commit.header.put(&mut body, number == 0)?;
            let (mut lines, mut separator) = (self.lines(&commit.lines)?, "");
            while lines.limit() > 0 {
                body.write_all(std::mem::replace(&mut separator, ",").as_bytes())?;
                put_event(&mut body, &mut lines)?;
            }
            put_cursor(&mut body, commit.cursor.as_deref().unwrap_or_default())?;
        }
        if self.send(body, false)? {
            return Ok(count);
        }
        match count {
            1 => commits[0].is_split = true,
            _ => self.bytes_max = (commits[count - 1].lines.end - start) / 2,
        }
        Ok(0)
    }

    fn send_split(&mut self, commit: &mut Commit) -> Result<()> {
        let mut omits_rows = false;
        while commit.bytes() > 0 {
            let (mut body, mut sent) = (self.begin_body()?, commit.clone());
            let bytes = self.put_events(&mut body, &mut sent, omits_rows)?;
            if self.send(body, omits_rows)? {
                if std::mem::take(&mut omits_rows) {
                    self.link.report_omission();
                }
                *commit = sent;
            } else if sent.events_sent - commit.events_sent > 1 {
                self.bytes_max = bytes / 2;
            } else {
                omits_rows = !omits_rows;
            }
        }
        Ok(())
    }

    /// Moves as many events as fit from `commit` to `body`, or one without its rows. Returns their
    /// size.
    fn put_events(
        &mut self,
        body: &mut impl Write,
        commit: &mut Commit,
        omits_rows: bool,
    ) -> io::Result<u64> {
        let bytes_max = self.bytes_max.min(PART_BYTES_MAX);
        let directory = self.directory.clone();
        let (mut lines, mut bytes) = (self.lines(&commit.lines)?, 0);
        while lines.limit() > 0 {
            let mut item = tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, &directory);
            commit.header.put(&mut item, bytes == 0)?;
            if omits_rows {
                put_without_rows(&mut item, &mut lines)?;
            } else {
                put_event(&mut item, &mut lines)?;
            }
            let end = commit.lines.end - lines.limit();
            let part = || format!("{}.{}", commit.header.first_cursor, commit.events_sent + 1);
            let last = commit.cursor.clone().filter(|_| end == commit.lines.end);
            put_cursor(&mut item, &last.unwrap_or_else(part))?;
            if bytes > 0 && (omits_rows || bytes + item.stream_position()? > bytes_max) {
                break;
            }
            item.rewind()?;
            bytes += io::copy(&mut item, body)?;
            (commit.lines.start, commit.events_sent) = (end, commit.events_sent + 1);
        }
        Ok(bytes)
    }

    fn lines(&mut self, range: &Range<u64>) -> io::Result<io::Take<impl io::BufRead + '_>> {
        self.spool.seek(SeekFrom::Start(range.start))?;
        Ok(BufReader::new(&mut self.spool).take(range.end - range.start))
    }

    fn temporary_file(&self) -> SpooledTempFile {
        tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, &self.directory)
    }

    fn begin_body(&self) -> io::Result<BufWriter<SpooledTempFile>> {
        let mut body = BufWriter::new(self.temporary_file());
        body.write_all(self.envelope.as_bytes()).map(|()| body)
    }

    /// A body that omits rows is not retried. If it fails too, the size may not have been the
    /// cause: a receiver that is down also cuts off requests, and must get the rows once it is up.
    fn send(&mut self, mut body: BufWriter<SpooledTempFile>, omits_rows: bool) -> Result<bool> {
        body.write_all(b"]}")?;
        body.flush()?;
        let is_accepted = if omits_rows {
            self.link.send_once(body.get_mut())?
        } else {
            self.link.send(body.get_mut())?
        };
        self.accepted = if is_accepted { self.accepted + 1 } else { 0 };
        if self.accepted == PROBE_EVERY {
            (self.accepted, self.bytes_max) = (0, self.bytes_max.saturating_mul(2));
        }
        Ok(is_accepted)
    }
}

impl Commit {
    fn bytes(&self) -> u64 {
        self.lines.end - self.lines.start
    }
}

impl Header {
    fn put(&self, out: &mut impl Write, is_first: bool) -> io::Result<()> {
        let (index, time) = (self.index, self.time_ms);
        let comma = if is_first { "" } else { "," };
        write!(
            out,
            r#"{comma}{{"index":{index},"commit_timestamp":{time},"events":["#
        )
    }
}

fn put_cursor(out: &mut impl Write, cursor: &str) -> io::Result<()> {
    write!(out, r#"],"cursor":"{cursor}"}}"#)
}
