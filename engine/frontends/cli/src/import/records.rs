//! The records of CSV and its relatives.
//!
//! RFC 4180, with any end of a line and with blanks around quotes. Unlike readers that take
//! anything, it refuses a quote that is not closed and text behind a closing one, which would else
//! swallow rows. And it tells which fields have quotes: that is how an empty text differs from
//! NULL.

use std::io::BufRead;
use std::ops::Range;

use super::source::not_utf8;
use super::{COLUMNS_MAX, ImportError, ROW_BYTES_MAX, Result, shown};

/// A record may have so many: those behind the last column may be empty.
const FIELDS_MAX: usize = 10 * COLUMNS_MAX;

/// How a file writes its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: u8,
    /// Either of these ends a record.
    pub(super) ends: [u8; 2],
    pub(super) has_quotes: bool,
}

impl Dialect {
    pub(super) const ASCII: Self = Self {
        separator: 0x1f,
        ends: [0x1e; 2],
        has_quotes: false,
    };

    pub(super) fn of_lines(separator: u8, has_quotes: bool) -> Self {
        Self {
            separator,
            ends: *b"\r\n",
            has_quotes,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The line in which it begins.
    pub(super) line: u64,
    /// The fields, with separators between them.
    text: String,
    fields: Vec<(Range<usize>, bool)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Field<'a> {
    /// Without its quotes; with its blanks if it has none.
    pub(super) text: &'a str,
    pub(super) is_quoted: bool,
}

impl Record {
    pub(super) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = Field<'_>> + Clone {
        self.fields.iter().map(|(range, is_quoted)| Field {
            text: &self.text[range.clone()],
            is_quoted: *is_quoted,
        })
    }

    /// The texts, without blanks around them.
    pub(super) fn cells(&self) -> impl Iterator<Item = &str> + Clone {
        self.fields().map(|field| field.text.trim())
    }

    /// How many cells are not empty.
    pub(super) fn filled(&self) -> usize {
        self.cells().filter(|cell| !cell.is_empty()).count()
    }

    /// Whether it has nothing but separators. `""` alone is a row of one column.
    pub(super) fn is_empty(&self) -> bool {
        !matches!(self.fields.as_slice(), [(_, true)])
            && self.fields().all(|field| {
                if field.is_quoted {
                    field.text.is_empty()
                } else {
                    field.text.trim().is_empty()
                }
            })
    }

    pub(super) fn bytes(&self) -> usize {
        self.text.len() + size_of_val(self.fields.as_slice())
    }

    /// As a message quotes it.
    pub(super) fn shown(&self) -> String {
        shown(&self.text)
    }
}

/// Where in a field the reader is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Nothing but blanks has come.
    Start,
    Bare,
    Quoted,
    /// Behind a quote, which closes the field or is the first of two.
    Quote,
    /// Behind the closing quote and a blank.
    Closed,
}

/// A record that is being read.
struct Partial {
    bytes: Vec<u8>,
    fields: Vec<(Range<usize>, bool)>,
    field_start: usize,
    place: Place,
}

/// What a byte has done to it.
enum Step {
    GoesOn,
    Ends,
    StrayQuote,
}

impl Partial {
    fn take(&mut self, byte: u8, dialect: Dialect) -> Step {
        match (self.place, byte) {
            (Place::Quoted, b'"') => self.place = Place::Quote,
            (Place::Quoted, _) | (Place::Quote, b'"') => {
                self.bytes.push(byte);
                self.place = Place::Quoted;
            }
            _ if byte == dialect.separator => {
                self.end_field();
                self.bytes.push(byte);
                (self.field_start, self.place) = (self.bytes.len(), Place::Start);
            }
            _ if dialect.ends.contains(&byte) => return Step::Ends,
            (Place::Start, b'"') if dialect.has_quotes => {
                self.bytes.truncate(self.field_start);
                self.place = Place::Quoted;
            }
            (Place::Start, b' ') => self.bytes.push(byte),
            (Place::Start | Place::Bare, _) => {
                self.bytes.push(byte);
                self.place = Place::Bare;
            }
            (Place::Quote | Place::Closed, b' ') => self.place = Place::Closed,
            (Place::Quote | Place::Closed, _) => return Step::StrayQuote,
        }
        Step::GoesOn
    }

    fn end_field(&mut self) {
        let is_quoted = !matches!(self.place, Place::Start | Place::Bare);
        self.fields
            .push((self.field_start..self.bytes.len(), is_quoted));
    }

    /// Takes the first bytes of `text` that mean nothing where it is; returns how many.
    fn take_plain(&mut self, text: &[u8], dialect: Dialect) -> usize {
        let special = match self.place {
            Place::Bare => dialect.separator,
            Place::Quoted => b'"',
            _ => return 0,
        };
        let end = memchr::memchr3(special, dialect.ends[0], dialect.ends[1], text);
        let plain = &text[..end.unwrap_or(text.len())];
        self.bytes.extend_from_slice(plain);
        plain.len()
    }
}

/// Why the next record cannot be read.
pub(super) enum Fault {
    /// It may be of another dialect.
    Quotes(ImportError),
    Other(ImportError),
}

impl From<Fault> for ImportError {
    fn from(fault: Fault) -> Self {
        let (Fault::Quotes(error) | Fault::Other(error)) = fault;
        error
    }
}

pub(super) struct Records<R> {
    input: R,
    dialect: Dialect,
    /// That of the next byte.
    line: u64,
    is_behind_cr: bool,
}

impl<R: BufRead> Records<R> {
    /// Those behind the first `skipped` lines, which may be anything.
    pub(super) fn new(input: R, dialect: Dialect, skipped: u64) -> Result<Self> {
        let mut records = Self {
            input,
            dialect: Dialect {
                has_quotes: false,
                ..dialect
            },
            line: 1,
            is_behind_cr: false,
        };
        while records.line <= skipped && records.next(Vec::new(), Vec::new())?.is_some() {}
        records.dialect = dialect;
        Ok(records)
    }

    /// Reads the next one into `record`; false at the end.
    pub(super) fn read(&mut self, record: &mut Record) -> std::result::Result<bool, Fault> {
        let Record { text, fields, .. } = std::mem::take(record);
        let line = self.line;
        let Some(Partial { bytes, fields, .. }) = self.next(text.into_bytes(), fields)? else {
            return Ok(false);
        };
        let text = String::from_utf8(bytes).map_err(|_| Fault::Other(not_utf8(line)))?;
        *record = Record { line, text, fields };
        Ok(true)
    }

    fn next(
        &mut self,
        mut bytes: Vec<u8>,
        mut fields: Vec<(Range<usize>, bool)>,
    ) -> std::result::Result<Option<Partial>, Fault> {
        bytes.clear();
        fields.clear();
        let mut partial = Partial {
            bytes,
            fields,
            field_start: 0,
            place: Place::Start,
        };
        let first = self.line;
        let refused = |what: String| Fault::Quotes(ImportError::File(what));
        loop {
            match self
                .take_more(&mut partial)
                .map_err(|error| Fault::Other(error.into()))?
            {
                None if partial.place == Place::Quoted => {
                    return Err(refused(format!(
                        "line {first} has a quote that is never closed: the file is truncated, or \
                         needs --no-quotes"
                    )));
                }
                None if partial.bytes.is_empty() && partial.place == Place::Start => {
                    return Ok(None);
                }
                None | Some(Step::Ends) => break,
                Some(Step::StrayQuote) => {
                    return Err(refused(format!(
                        "line {first} has a field that continues after its closing quote: double \
                         the quotes within it, or pass --no-quotes or the right --separator"
                    )));
                }
                Some(Step::GoesOn) => {}
            }
            if partial.bytes.len() > ROW_BYTES_MAX || partial.fields.len() > FIELDS_MAX {
                return Err(refused(format!(
                    "line {first} begins a row of more than {} MiB or {COLUMNS_MAX} columns. If a \
                     quote there is not closed, fix it or pass --no-quotes",
                    ROW_BYTES_MAX >> 20
                )));
            }
        }
        partial.end_field();
        Ok(Some(partial))
    }

    /// Takes what has arrived, up to the end of the record. `None` at the end of the file.
    fn take_more(&mut self, partial: &mut Partial) -> std::io::Result<Option<Step>> {
        let (text, dialect) = (self.input.fill_buf()?, self.dialect);
        let (mut at, mut step) = (0, Step::GoesOn);
        while let (Some(&byte), Step::GoesOn) = (text.get(at), &step) {
            at += 1;
            let is_end = dialect.ends.contains(&byte);
            let is_second_half = byte == b'\n' && self.is_behind_cr;
            self.is_behind_cr = is_end && byte == b'\r';
            self.line += u64::from(is_end && !is_second_half);
            if !is_second_half || partial.place == Place::Quoted {
                step = partial.take(byte, dialect);
            }
            if !is_end {
                at += partial.take_plain(&text[at..], dialect);
            }
        }
        self.input.consume(at);
        Ok((at > 0).then_some(step))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &[u8], piece_bytes: usize) -> Result<Vec<(u64, Vec<String>)>> {
        let input = std::io::BufReader::with_capacity(piece_bytes, text);
        let mut records = Records::new(input, Dialect::of_lines(b',', true), 0)?;
        let (mut record, mut all) = (Record::default(), Vec::new());
        while records.read(&mut record)? {
            let fields = record.fields().map(|field| field.text.to_owned());
            all.push((record.line, fields.collect()));
        }
        Ok(all)
    }

    #[test]
    fn lines_are_counted_whatever_ends_them() {
        let records = read(b"a, \"b,\r\nc\" \r\n\rd\"e\n\"\"", 3).unwrap();
        let expected = [(1, "a|b,\r\nc"), (3, ""), (4, "d\"e"), (5, "")];
        let joined = records
            .iter()
            .map(|(line, fields)| (*line, fields.join("|")));
        assert!(joined.eq(expected.map(|(line, text)| (line, text.to_owned()))));
    }

    proptest! {
        /// What another writer of CSV has written.
        #[test]
        fn records_are_read_as_they_were_written(
            rows in prop::collection::vec(prop::collection::vec("[aä,\"\r\n ]{0,5}", 1..4), 0..5),
            has_crlf: bool,
            piece_bytes in 1..20_usize,
        ) {
            let end = if has_crlf { csv::Terminator::CRLF } else { csv::Terminator::Any(b'\n') };
            let mut writer = csv::WriterBuilder::new();
            let mut writer = writer.flexible(true).terminator(end).from_writer(Vec::new());
            rows.iter().try_for_each(|row| writer.write_record(row))?;
            let read = read(&writer.into_inner()?, piece_bytes)?;
            prop_assert_eq!(read.into_iter().map(|(_, row)| row).collect::<Vec<_>>(), rows);
        }
    }
}
