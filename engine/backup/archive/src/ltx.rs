//! Litestream's file format for sets of pages, LTX version 3, as `docs/FORMAT.md` specifies it.
//!
//! Each page is an LZ4 frame, which all releases of Litestream 0.5 read; only the later ones read
//! bare LZ4 blocks. The frames have block checksums, so that every stored byte is covered.

use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::Path;

use crc_fast::{CrcAlgorithm, Digest};
use ringlite_vfs::{PageNumber, PageSize};
use tempfile::SpooledTempFile;
use xxhash_rust::xxh32::xxh32;

use crate::moment::Moment;

const MAGIC: [u8; 4] = *b"LTX1";
const HEADER_BYTES: usize = 100;
const FLAGS_AT: usize = 4;
/// Litestream cannot restore files that have LTX's own database checksums.
const WITHOUT_DATABASE_CHECKSUMS: u32 = 2;
const NO_DATABASE_CHECKSUM: [u8; 8] = [0; 8];
const PAGE_SIZE_AT: usize = 8;
const PAGE_COUNT_AT: usize = 12;
const FIRST_ID_AT: usize = 16;
const LAST_ID_AT: usize = 24;
const TIME_AT: usize = 32;
/// In reserved bytes, which Litestream ignores.
const DIGEST_BEFORE_AT: usize = 84;
const DIGEST_AFTER_AT: usize = 92;
/// A page number and two bytes of flags. All zeros end the pages.
const PAGE_HEADER_BYTES: usize = 6;
/// Set in the checksum of a file.
const CHECKSUM_FLAG: u64 = 1 << 63;

/// The start of an LZ4 frame: its magic, flags for independent blocks with block and content
/// checksums, a block size of 64 KiB, and the checksum of these two bytes.
const FRAME_START: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x74, 0x40, 0xbd];
/// Set in the length of an LZ4 block that is stored as it is.
const UNCOMPRESSED: u32 = 1 << 31;
/// The block's checksum, the end mark and the content's checksum.
const FRAME_END_BYTES: usize = 12;

/// A longer page index is kept in a file until the pages have been written.
const INDEX_MEMORY_BYTES: usize = 64 << 10;

/// The page that contains SQLite's lock bytes. It has no data, and LTX omits it.
pub(crate) fn lock_page(size: PageSize) -> PageNumber {
    PageNumber((1 << 30) / size.bytes() + 1)
}

fn new_crc() -> Digest {
    Digest::new(CrcAlgorithm::Crc64GoIso)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) page_size: PageSize,
    /// The size of the database after this file.
    pub(crate) page_count: u32,
    /// The state that the file applies to, and its digest. Both are zero for a full copy.
    pub(crate) from: Moment,
    pub(crate) digest_before: u64,
    pub(crate) to: Moment,
    pub(crate) digest_after: u64,
}

impl Header {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
        put(0, &MAGIC);
        put(FLAGS_AT, &WITHOUT_DATABASE_CHECKSUMS.to_be_bytes());
        put(PAGE_SIZE_AT, &self.page_size.bytes().to_be_bytes());
        put(PAGE_COUNT_AT, &self.page_count.to_be_bytes());
        put(FIRST_ID_AT, &self.from.next().0.to_be_bytes());
        put(LAST_ID_AT, &self.to.0.to_be_bytes());
        put(TIME_AT, &self.to.0.to_be_bytes());
        put(DIGEST_BEFORE_AT, &self.digest_before.to_be_bytes());
        put(DIGEST_AFTER_AT, &self.digest_after.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_be_bytes(*bytes[at..].first_chunk()?));
        let long = |at: usize| Some(u64::from_be_bytes(*bytes[at..].first_chunk()?));
        let header = Self {
            page_size: PageSize::new(word(PAGE_SIZE_AT)?).ok()?,
            page_count: word(PAGE_COUNT_AT)?,
            from: Moment(long(FIRST_ID_AT)?).previous(),
            digest_before: long(DIGEST_BEFORE_AT)?,
            digest_after: long(DIGEST_AFTER_AT)?,
            to: Moment(long(LAST_ID_AT)?),
        };
        (header.encode() == *bytes).then_some(header)
    }
}

fn page_header(number: PageNumber) -> [u8; PAGE_HEADER_BYTES] {
    let [a, b, c, d] = number.0.to_be_bytes();
    [a, b, c, d, 0, 0]
}

fn frame_end(block: &[u8], page: &[u8]) -> [u8; FRAME_END_BYTES] {
    let mut end = [0; FRAME_END_BYTES];
    end[..4].copy_from_slice(&xxh32(block, 0).to_le_bytes());
    end[8..].copy_from_slice(&xxh32(page, 0).to_le_bytes());
    end
}

/// The bytes of a page in the file, if its LZ4 block has this length.
fn stored_bytes(block_bytes: usize) -> u64 {
    (PAGE_HEADER_BYTES + FRAME_START.len() + size_of::<u32>() + block_bytes + FRAME_END_BYTES)
        as u64
}

/// A page's entry in the index: three unsigned LEB128 numbers.
fn index_entry(number: PageNumber, offset: u64, bytes: u64) -> Vec<u8> {
    let mut entry = Vec::with_capacity(16);
    for mut value in [u64::from(number.0), offset, bytes] {
        while value >= 0x80 {
            entry.push(value as u8 | 0x80);
            value >>= 7;
        }
        entry.push(value as u8);
    }
    entry
}

pub(crate) struct Encoder<Output> {
    output: Output,
    crc: Digest,
    offset: u64,
    index: BufWriter<SpooledTempFile>,
    block: Vec<u8>,
}

impl<Output: Write> Encoder<Output> {
    pub(crate) fn new(output: Output, header: &Header, scratch: &Path) -> io::Result<Self> {
        let block_bytes = lz4_flex::block::get_maximum_output_size(header.page_size.as_usize());
        let mut encoder = Self {
            output,
            crc: new_crc(),
            offset: HEADER_BYTES as u64,
            index: BufWriter::new(SpooledTempFile::new_in(INDEX_MEMORY_BYTES, scratch)),
            block: vec![0; block_bytes],
        };
        encoder.put(&header.encode())?;
        Ok(encoder)
    }

    /// Pages have to be added in ascending order, without the lock page.
    pub(crate) fn add(&mut self, number: PageNumber, page: &[u8]) -> io::Result<()> {
        self.put(&page_header(number))?;
        self.crc.update(page);
        let (block, flag) = match lz4_flex::block::compress_into(page, &mut self.block) {
            Ok(bytes) if bytes < page.len() => (&self.block[..bytes], 0),
            _ => (page, UNCOMPRESSED),
        };
        let length = (block.len() as u32 | flag).to_le_bytes();
        for part in [&FRAME_START[..], &length, block, &frame_end(block, page)] {
            self.output.write_all(part)?;
        }
        let bytes = stored_bytes(block.len());
        (self.index).write_all(&index_entry(number, self.offset, bytes))?;
        self.offset += bytes;
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.put(&page_header(PageNumber(0)))?;
        self.index.write_all(&[0])?;
        self.index.flush()?;
        let index = self.index.get_mut();
        let index_bytes = index.stream_position()?;
        index.rewind()?;
        let mut chunk = [0; 8192];
        while let bytes @ 1.. = self.index.get_mut().read(&mut chunk)? {
            self.put(&chunk[..bytes])?;
        }
        self.put(&index_bytes.to_be_bytes())?;
        self.put(&NO_DATABASE_CHECKSUM)?;
        let file_checksum = self.crc.finalize() | CHECKSUM_FLAG;
        self.output.write_all(&file_checksum.to_be_bytes())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.crc.update(bytes);
        self.output.write_all(bytes)
    }
}

/// Reads the files that [`Encoder`] writes. Bad data gives `InvalidData` or `UnexpectedEof`. The
/// pages are certain only once [`Decoder::finish`] has succeeded.
pub(crate) struct Decoder<Input> {
    input: Input,
    header: Header,
    crc: Digest,
    offset: u64,
    index_bytes: u64,
    last: PageNumber,
    is_after_pages: bool,
    block: Vec<u8>,
    page: Vec<u8>,
}

impl<Input: Read> Decoder<Input> {
    pub(crate) fn new(mut input: Input) -> io::Result<Self> {
        let bytes = read_array(&mut input)?;
        let header = Header::decode(&bytes).ok_or_else(|| invalid("its header is invalid"))?;
        let mut crc = new_crc();
        crc.update(&bytes);
        Ok(Self {
            input,
            header,
            crc,
            offset: HEADER_BYTES as u64,
            index_bytes: 1,
            last: PageNumber(0),
            is_after_pages: false,
            block: Vec::new(),
            page: vec![0; header.page_size.as_usize()],
        })
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    /// The bytes that have been read, without the index.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn next_page(&mut self) -> io::Result<Option<(PageNumber, &[u8])>> {
        if self.is_after_pages {
            return Ok(None);
        }
        let bytes @ [a, b, c, d, ..] = self.get::<PAGE_HEADER_BYTES>()?;
        let number = PageNumber(u32::from_be_bytes([a, b, c, d]));
        if bytes == page_header(PageNumber(0)) {
            self.is_after_pages = true;
            return Ok(None);
        }
        let is_in_order = self.last < number && number.0 <= self.header.page_count;
        if bytes != page_header(number) || !is_in_order {
            return Err(invalid("a page header is invalid"));
        }
        if !self.read_frame()? {
            return Err(invalid(&format!("page {} fails its checksum", number.0)));
        }
        self.crc.update(&self.page);
        let bytes = stored_bytes(self.block.len());
        self.index_bytes += index_entry(number, self.offset, bytes).len() as u64;
        self.offset += bytes;
        self.last = number;
        Ok(Some((number, &self.page)))
    }

    /// Returns whether the frame is intact.
    fn read_frame(&mut self) -> io::Result<bool> {
        let start = read_array(&mut self.input)?;
        let length = u32::from_le_bytes(read_array(&mut self.input)?);
        let block_bytes = (length & !UNCOMPRESSED) as usize;
        if start != FRAME_START || block_bytes > self.page.len() {
            return Ok(false);
        }
        self.block.resize(block_bytes, 0);
        self.input.read_exact(&mut self.block)?;
        let page_bytes = if length & UNCOMPRESSED == 0 {
            lz4_flex::block::decompress_into(&self.block, &mut self.page).unwrap_or(0)
        } else {
            self.page[..block_bytes].copy_from_slice(&self.block);
            block_bytes
        };
        let end = read_array(&mut self.input)?;
        Ok(page_bytes == self.page.len() && end == frame_end(&self.block, &self.page))
    }

    /// Reads and checks the rest.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        while self.next_page()?.is_some() {}
        let mut index = (&mut self.input).take(self.index_bytes + size_of::<u64>() as u64);
        io::copy(&mut index, &mut self.crc)?;
        self.get::<{ NO_DATABASE_CHECKSUM.len() }>()?;
        let file_checksum = u64::from_be_bytes(read_array(&mut self.input)?);
        if file_checksum != self.crc.finalize() | CHECKSUM_FLAG {
            return Err(invalid("it fails its checksum"));
        }
        match self.input.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(invalid("it has extra bytes at its end")),
        }
    }

    fn get<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        read_array(&mut self.input).inspect(|bytes| self.crc.update(bytes))
    }
}

pub(crate) fn read_array<const BYTES: usize>(input: &mut impl Read) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn count_pages(file: &[u8]) -> io::Result<usize> {
    let (mut decoder, mut count) = (Decoder::new(file)?, 0);
    while decoder.next_page()?.is_some() {
        count += 1;
    }
    decoder.finish().map(|()| count)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const HEADER: Header = Header {
        page_size: PageSize::MIN,
        page_count: 100_000,
        from: Moment(1_900_000_000_000),
        digest_before: 5,
        digest_after: 6,
        to: Moment(1_900_000_010_000),
    };

    /// A page that starts with so many random bytes.
    fn page(random_bytes: usize) -> Vec<u8> {
        let mut page = vec![0; 512];
        fastrand::Rng::with_seed(random_bytes as u64).fill(&mut page[..random_bytes]);
        page
    }

    fn encode(pages: &BTreeMap<u32, usize>) -> Vec<u8> {
        let mut file = Vec::new();
        let mut encoder = Encoder::new(&mut file, &HEADER, &std::env::temp_dir()).unwrap();
        for (number, random) in pages {
            encoder.add(PageNumber(*number), &page(*random)).unwrap();
        }
        encoder.finish().unwrap();
        file
    }

    #[test]
    fn every_changed_bit_and_every_other_length_is_detected() {
        let mut file = encode(&[(1, 20), (7, 512), (300, 0)].into());
        assert_eq!(count_pages(&file).unwrap(), 3);
        for bit in 0..8 * file.len() {
            file[bit / 8] ^= 1 << (bit % 8);
            assert!(count_pages(&file).is_err(), "bit {bit}");
            file[bit / 8] ^= 1 << (bit % 8);
        }
        assert!((0..file.len()).all(|bytes| count_pages(&file[..bytes]).is_err()));
        file.push(0);
        assert!(count_pages(&file).is_err());
    }

    #[test]
    fn an_index_larger_than_its_memory_is_written_whole() {
        let file = encode(&(1..=12_000).map(|number| (number, 0)).collect());
        assert_eq!(count_pages(&file).unwrap(), 12_000);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(40), ..Default::default() })]

        #[test]
        fn pages_are_read_back(
            pages in prop::collection::btree_map(1..=100_000_u32, 0..=512_usize, 0..9),
        ) {
            let file = encode(&pages);
            let mut decoder = Decoder::new(&file[..]).unwrap();
            prop_assert_eq!(decoder.header(), &HEADER);
            for (number, random) in pages {
                let expected = page(random);
                let decoded = decoder.next_page().unwrap();
                prop_assert_eq!(decoded, Some((PageNumber(number), &*expected)));
            }
            decoder.finish().unwrap();
        }
    }
}
