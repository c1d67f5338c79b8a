//! Turns the bytes of a text file into UTF-8. Only a byte order mark, or the user, names another
//! encoding.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

const CHUNK_BYTES: usize = 64 << 10;
/// The longest byte order mark.
const MARK_BYTES: u64 = 3;

/// The cause and the remedy for a file that cannot be decoded.
const NOT_TEXT: &str = "it is not UTF-8 text, and has no byte order mark: save it as UTF-8";

/// The whole text of a small file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut text = Vec::new();
    TextFile::new(bytes, None)?.read_to_end(&mut text)?;
    let text = String::from_utf8(text).ok().filter(|it| !it.contains('\0'));
    text.ok_or_else(|| invalid(NOT_TEXT))
}

/// A text without its byte order mark. UTF-8 is not validated, because the literals of a dump may
/// have any bytes.
pub struct TextFile<R> {
    input: R,
    /// `None` for UTF-8.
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
    /// Reads the first bytes. A byte order mark overrides `encoding`.
    pub fn new(input: R, encoding: Option<&'static Encoding>) -> io::Result<Self> {
        let mut file = Self {
            input,
            decoder: None,
            raw: Vec::new(),
            text: Vec::new(),
            consumed: 0,
            read_bytes: 0,
            state: State::Open,
        };
        while file.read_bytes < MARK_BYTES && file.read_more()? {}
        let marked = Encoding::for_bom(&file.raw);
        let (used, mark_bytes) = marked.unwrap_or((encoding.unwrap_or(UTF_8), 0));
        file.raw.drain(..mark_bytes);
        file.decoder = (used != UTF_8).then(|| used.new_decoder_without_bom_handling());
        // UTF-16 and UTF-32 would otherwise pass for UTF-8. Their first line break has a NUL.
        let start = file.fill_buf()?;
        let line_bytes = start.iter().position(|byte| *byte == b'\n');
        let mut line = start
            .iter()
            .take(line_bytes.map_or(usize::MAX, |it| it + 2));
        if line.any(|byte| *byte == 0) {
            return Err(invalid(format!(
                "{NOT_TEXT}. Unpack a compressed file, save a workbook as CSV, and load a database \
                 with `ringlite restore`"
            )));
        }
        Ok(file)
    }

    /// How many bytes of the input it has read.
    pub fn read_bytes(&self) -> u64 {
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
                    return Err(invalid(what));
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

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns its bytes in chunks of a given size, as a pipe may.
    struct Trickle<'a>(&'a [u8], usize);

    impl Read for Trickle<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let bytes = self.1.min(into.len());
            self.0.read(&mut into[..bytes])
        }
    }

    fn read(bytes: &[u8], chunk: usize, encoding: Option<&'static Encoding>) -> io::Result<String> {
        io::read_to_string(TextFile::new(Trickle(bytes, chunk), encoding)?)
    }

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|it| text.encode_utf16().flat_map(it).collect())
    }

    #[test]
    fn another_encoding_needs_a_mark_or_its_name() {
        let latin = Some(encoding_rs::WINDOWS_1252);
        assert_eq!(read(b"M\xfcller", 9, latin).unwrap(), "Müller");
        assert_eq!(read(b"\xef\xbb\xbf\xc3\xbc", 9, latin).unwrap(), "ü");
        assert_eq!(read(b"a\0", 9, Some(encoding_rs::UTF_16LE)).unwrap(), "a");
        assert!(read(b"i\0d\0", 9, latin).is_err());
        let error = |bytes: &[u8]| read(bytes, 99, None).unwrap_err().to_string();
        assert!(error(b"\xff\xfea\0b").contains("UTF-16LE"));
        let others = [b"\xff\xfe\0\0a\0\0\0".into(), b"\x1f\x8b\x08\0".into()];
        // Each byte of the second is valid UTF-8.
        for bytes in [utf16("id"), utf16("Имя\nЯ"), others].concat() {
            assert!(error(&bytes).contains(NOT_TEXT), "{bytes:?}");
        }
        for bytes in [&b"M\xfcller"[..], b"a\nb\nc\0"] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), NOT_TEXT);
        }
    }

    proptest! {
        // Each read clears a whole chunk, which is slow without optimisation.
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(32)
        })]

        #[test]
        fn a_marked_text_is_decoded_in_chunks_of_any_size(text: String, chunk in 1..9_usize) {
            let marked = format!("\u{feff}{text}");
            let [little, big] = utf16(&marked);
            for bytes in [marked.into_bytes(), little, big] {
                prop_assert_eq!(&read(&bytes, chunk, None).unwrap(), &text);
            }
        }
    }
}
