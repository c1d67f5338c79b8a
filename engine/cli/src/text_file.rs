//! Detects the encoding of a text file and decodes it to UTF-8.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// So much is read at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The longest byte-order mark.
const MARK_BYTES: usize = 4;

/// How files begin that are taken for text and are none, and what to do with them.
const NO_TEXTS: [(&[u8], &str); 9] = [
    (
        b"SQLite format 3\0",
        "it is a SQLite database: load it with `ringlite restore`",
    ),
    (
        b"PK\x03\x04",
        "it is a workbook or a ZIP archive: save the sheet as CSV, or unpack it",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "it is an Excel workbook: save the sheet as CSV",
    ),
    (b"\x1f\x8b", "it is compressed: pipe it through `gzip -d`"),
    (
        b"\x28\xb5\x2f\xfd",
        "it is compressed: pipe it through `zstd -d`",
    ),
    (b"\xfd7zXZ\0", "it is compressed: pipe it through `xz -d`"),
    (
        b"PAR1\x15",
        "it is a Parquet file: export it as CSV or JSON Lines",
    ),
    (
        b"\xff\xfe\0\0",
        "it is in UTF-32: pipe it through `iconv -f UTF-32 -t UTF-8`",
    ),
    (
        b"\0\0\xfe\xff",
        "it is in UTF-32: pipe it through `iconv -f UTF-32 -t UTF-8`",
    ),
];

/// A text without its byte-order mark. One that says nothing of its encoding, and for which none is
/// given, comes as it is: its reader decides about bytes that are no UTF-8.
pub(crate) struct TextFile<R> {
    input: R,
    decoder: Option<Decoder>,
    /// What was read and is not in `text` yet.
    raw: Vec<u8>,
    text: Vec<u8>,
    consumed: usize,
    read_bytes: u64,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Open,
    Ended,
    /// What follows `text` is not in this encoding.
    Broken(&'static Encoding),
}

impl<R: Read> TextFile<R> {
    /// Looks at the first bytes. A byte-order mark counts for more than `encoding`.
    pub(crate) fn new(input: R, encoding: Option<&'static Encoding>) -> io::Result<Self> {
        let mut file = Self {
            input,
            decoder: None,
            raw: Vec::new(),
            text: Vec::new(),
            consumed: 0,
            read_bytes: 0,
            state: State::Open,
        };
        while file.raw.len() < MARK_BYTES && file.read_more()? {}
        let mut no_texts = NO_TEXTS.iter();
        if let Some((_, what)) = no_texts.find(|(start, _)| file.raw.starts_with(start)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, *what));
        }
        let marked = Encoding::for_bom(&file.raw);
        let found = match file.raw.as_slice() {
            [1..=255, 0, 1..=255, 0, ..] => UTF_16LE,
            [0, 1..=255, 0, 1..=255, ..] => UTF_16BE,
            _ => UTF_8,
        };
        let (encoding, mark_bytes) = marked.unwrap_or((encoding.unwrap_or(found), 0));
        file.raw.drain(..mark_bytes);
        file.decoder = (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling());
        Ok(file)
    }

    /// How many bytes of the input it has read.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Reads once, and so waits only if nothing has arrived. False at the end.
    fn read_more(&mut self) -> io::Result<bool> {
        let before = self.raw.len();
        self.raw.resize(before + CHUNK_BYTES, 0);
        let read = loop {
            match self.input.read(&mut self.raw[before..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        let bytes = *read.as_ref().unwrap_or(&0);
        self.raw.truncate(before + bytes);
        self.read_bytes += bytes as u64;
        Ok(read? > 0)
    }

    fn decode(&mut self) -> io::Result<()> {
        let is_last = self.raw.is_empty() && !self.read_more()?;
        if is_last {
            self.state = State::Ended;
        }
        self.consumed = 0;
        match &mut self.decoder {
            None => std::mem::swap(&mut self.raw, &mut self.text),
            Some(decoder) => {
                let room = decoder.max_utf8_buffer_length_without_replacement(self.raw.len());
                self.text.resize(room.expect("a chunk is short"), 0);
                let (result, _, written) =
                    decoder.decode_to_utf8_without_replacement(&self.raw, &mut self.text, is_last);
                self.text.truncate(written);
                if result != DecoderResult::InputEmpty {
                    self.state = State::Broken(decoder.encoding());
                }
            }
        }
        self.raw.clear();
        Ok(())
    }
}

impl<R: Read> BufRead for TextFile<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            match self.state {
                State::Open => self.decode()?,
                State::Ended => break,
                State::Broken(encoding) => {
                    let name = encoding.name();
                    let what = format!("it is not in {name}, or is truncated within a character");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
            }
        }
        Ok(&self.text[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

impl<R: Read> Read for TextFile<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

/// Gives its bytes in pieces of a given size, as a pipe may.
#[cfg(test)]
pub(crate) struct Trickle<'a>(pub(crate) &'a [u8], pub(crate) usize);

#[cfg(test)]
impl Read for Trickle<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.1.min(into.len());
        self.0.read(&mut into[..bytes])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bytes: &[u8], piece: usize, encoding: Option<&'static Encoding>) -> io::Result<String> {
        io::read_to_string(TextFile::new(Trickle(bytes, piece), encoding)?)
    }

    #[test]
    fn what_is_not_in_its_encoding_is_refused() {
        let latin = Some(encoding_rs::WINDOWS_1252);
        assert_eq!(read(b"M\xfcller", 9, latin).unwrap(), "Müller");
        assert_eq!(read(b"\xef\xbb\xbf\xc3\xbc", 9, latin).unwrap(), "ü");
        let told = |bytes| read(bytes, 99, None).unwrap_err().to_string();
        assert!(told(b"\xff\xfea\0b").contains("UTF-16LE"));
        assert!(told(b"\x1f\x8b\x08").contains("gzip -d"));
    }

    proptest! {
        // Each read clears a whole chunk, which is slow without optimisation.
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn unicode_is_read_with_and_without_a_mark(rest: String, mark: bool, piece in 1..9_usize) {
            let text = format!("id{rest}");
            let marked = format!("{}{text}", if mark { "\u{feff}" } else { "" });
            let units = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
            let utf8 = marked.as_bytes().to_vec();
            for bytes in [utf8, units(u16::to_le_bytes), units(u16::to_be_bytes)] {
                prop_assert_eq!(&read(&bytes, piece, None).unwrap(), &text);
            }
        }
    }
}
