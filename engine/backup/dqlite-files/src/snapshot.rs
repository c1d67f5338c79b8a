//! The two files of a snapshot: one with the members, and one with the databases.

use std::collections::BTreeMap;
use std::io::{BufRead, ErrorKind, Read};

use crate::database::{Database, check_page_size};
use crate::fields::{Fields, Parsed, WORD_BYTES, checksum};
use crate::state::{Member, members_in};

const LZ4_FRAME_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// dqlite passes a database's name to SQLite as a path, which is never longer.
const NAME_BYTES_MAX: usize = 4096;
const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;

/// A `.meta` file has the format, a checksum of the rest, the index and the length of the
/// configuration, and the configuration.
pub(crate) fn members_in_meta(bytes: &[u8]) -> Parsed<Vec<Member>> {
    let mut rest = Fields(bytes);
    rest.format()?;
    if rest.u64()? != u64::from(checksum(rest.0)) {
        return Err("checksum mismatch".to_owned());
    }
    rest.bytes(2 * WORD_BYTES)?;
    members_in(rest.0)
}

/// The other file may be an LZ4 frame. It has the format and the number of databases, and for each
/// one its name, the sizes of its file and of its WAL, the file and the WAL.
pub(crate) fn databases_in(mut file: impl BufRead) -> Parsed<BTreeMap<String, Database>> {
    let start = file.fill_buf().map_err(|error| error.to_string())?;
    if start.starts_with(&LZ4_FRAME_MAGIC) {
        Input(lz4_flex::frame::FrameDecoder::new(file)).databases()
    } else {
        Input(file).databases()
    }
}

struct Input<R>(R);

impl<R: Read> Input<R> {
    fn databases(&mut self) -> Parsed<BTreeMap<String, Database>> {
        Fields(&self.bytes(WORD_BYTES as u64)?).format()?;
        let mut databases = BTreeMap::new();
        for _ in 0..self.word()? {
            let name = self.name()?;
            let (file_bytes, wal_bytes) = (self.word()?, self.word()?);
            let mut database = Database::default();
            self.read_file(&mut database, file_bytes)?;
            self.read_wal(&mut database, wal_bytes)?;
            database.commit()?;
            databases.insert(name, database);
        }
        // Reading to the end verifies the checksum of an LZ4 frame.
        match self.0.read(&mut [0]).map_err(|error| error.to_string())? {
            0 => Ok(databases),
            _ => Err("it has data after the last database".to_owned()),
        }
    }

    fn read_file(&mut self, database: &mut Database, file_bytes: u64) -> Parsed<()> {
        const START_BYTES: u64 = 18;
        if file_bytes == 0 {
            return Ok(());
        }
        let mut first = self.bytes(START_BYTES)?;
        let page_bytes = match u16::from_be_bytes([first[16], first[17]]) {
            1 => 65_536,
            bytes => u64::from(bytes),
        };
        check_page_size(page_bytes as usize)?;
        first.extend(self.bytes(page_bytes - START_BYTES)?);
        database.put(1, first)?;
        for number in 2..=whole_count(file_bytes, page_bytes)? {
            database.put(number, self.bytes(page_bytes)?)?;
        }
        Ok(())
    }

    /// Versions before 1.17 store the WAL, which has only whole transactions.
    fn read_wal(&mut self, database: &mut Database, wal_bytes: u64) -> Parsed<()> {
        let header = self.bytes(wal_bytes.min(WAL_HEADER_BYTES))?;
        if wal_bytes <= WAL_HEADER_BYTES {
            return Ok(());
        }
        let page_bytes = big_endian_at(&header, 8);
        check_page_size(page_bytes as usize)?;
        for _ in 0..whole_count(
            wal_bytes - WAL_HEADER_BYTES,
            FRAME_HEADER_BYTES + page_bytes,
        )? {
            let number = big_endian_at(&self.bytes(FRAME_HEADER_BYTES)?, 0);
            database.put(number, self.bytes(page_bytes)?)?;
        }
        Ok(())
    }

    fn name(&mut self) -> Parsed<String> {
        let mut bytes = Vec::new();
        while !bytes.contains(&0) && bytes.len() < NAME_BYTES_MAX {
            bytes.extend(self.bytes(WORD_BYTES as u64)?);
        }
        Fields(&bytes).text(WORD_BYTES).map(str::to_owned)
    }

    fn word(&mut self) -> Parsed<u64> {
        Fields(&self.bytes(WORD_BYTES as u64)?).u64()
    }

    /// `count` is at most the size of a page.
    fn bytes(&mut self, count: u64) -> Parsed<Vec<u8>> {
        let mut bytes = vec![0; count as usize];
        match self.0.read_exact(&mut bytes) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err("it is truncated".into()),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn whole_count(bytes: u64, each: u64) -> Parsed<u64> {
    if bytes.is_multiple_of(each) {
        Ok(bytes / each)
    } else {
        Err("a database ends within a page".to_owned())
    }
}

fn big_endian_at(bytes: &[u8], at: usize) -> u64 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]).into()
}
