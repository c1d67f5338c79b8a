//! Percent-encodes characters that clients leave unescaped in a URL and that hyper would reject.
//!
//! That requires knowing where each request of a connection starts. This module parses none: hyper
//! is never given bytes past a point where a request may end, and it reports the length of each
//! body.

/// The position in a connection's stream of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Framing {
    /// Before a request, where empty lines are ignored.
    #[default]
    Idle,
    RequestLine,
    /// In headers or in a chunked body, both of which end with an empty line.
    Lines {
        is_line_empty: bool,
    },
    /// In a body with this many bytes left.
    Body(u64),
}

impl Framing {
    /// hyper has parsed a head. `body_bytes` is `None` for a chunked body.
    pub(super) fn begin_body(&mut self, body_bytes: Option<u64>) {
        match body_bytes {
            Some(0) => *self = Self::Idle,
            Some(bytes) => *self = Self::Body(bytes),
            None => {}
        }
    }

    /// Passes a prefix of `input` to `output`, at most `capacity` bytes after encoding, and returns
    /// the length of that prefix. It is not empty unless `input` or `capacity` is.
    pub(super) fn pass(
        &mut self,
        input: &[u8],
        mut capacity: usize,
        mut output: impl FnMut(&[u8]),
    ) -> usize {
        if let Self::Body(left) = *self {
            let count = left.min(input.len().min(capacity) as u64);
            self.begin_body(Some(left - count));
            output(&input[..count as usize]);
            return count as usize;
        }
        let (mut passed, mut count) = (0, 0_usize);
        loop {
            if let Self::Lines {
                is_line_empty: false,
            } = self
            {
                // Nothing changes before the end of this line.
                let rest = &input[count..input.len().min(count.saturating_add(capacity))];
                let skipped = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
                (count, capacity) = (count + skipped, capacity - skipped);
            }
            let Some(&byte) = input.get(count) else {
                break;
            };
            let encoded = encoding(byte).filter(|_| matches!(self, Self::RequestLine));
            match encoded {
                _ if capacity == 0 => break,
                Some(encoded) if encoded.len() <= capacity => {
                    output(&input[passed..count]);
                    output(encoded);
                    (passed, capacity) = (count + 1, capacity - encoded.len());
                }
                Some(_) if count > 0 => break,
                // hyper's buffer is full if a character does not fit: it rejects the head anyway.
                _ => capacity -= 1,
            }
            count += 1;
            if self.advance(byte) {
                break;
            }
        }
        output(&input[passed..count]);
        count
    }

    /// Returns whether `byte` completes an empty line, after which the next request may start.
    fn advance(&mut self, byte: u8) -> bool {
        let is_end = byte == b'\n'
            && matches!(
                self,
                Self::Lines {
                    is_line_empty: true
                }
            );
        *self = match (*self, byte) {
            (same, b'\r') | (same @ Self::Idle, b'\n') => same,
            (_, b'\n') => Self::Lines {
                is_line_empty: true,
            },
            (Self::Idle | Self::RequestLine, _) => Self::RequestLine,
            _ => Self::Lines {
                is_line_empty: false,
            },
        };
        is_end
    }
}

pub(super) fn encoding(byte: u8) -> Option<&'static [u8]> {
    match byte {
        b'"' => Some(b"%22"),
        b'<' => Some(b"%3C"),
        b'>' => Some(b"%3E"),
        _ => None,
    }
}

/// Passes all of `input` in chunks of `chunk_bytes`, and checks the contract of [`Framing::pass`].
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn pass_all(input: &[u8], chunk_bytes: usize, capacity: usize) -> Vec<u8> {
    let (mut framing, mut all) = (Framing::default(), Vec::new());
    for mut chunk in input.chunks(chunk_bytes) {
        while !chunk.is_empty() {
            let before = all.len();
            let count = framing.pass(chunk, capacity, |bytes| all.extend_from_slice(bytes));
            assert!(count > 0 && all.len() - before <= capacity);
            chunk = &chunk[count..];
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_request_line_is_encoded(
            target in "[a<>\"]{0,20}",
            rest in "[a<>\"\r\n]{0,40}",
            chunk_bytes in 1..30_usize,
            capacity in 3..30_usize,
        ) {
            let encoded = target.replace('"', "%22").replace('<', "%3C").replace('>', "%3E");
            let [input, expected] = [target, encoded].map(|at| format!("\r\nGET /{at}\r\n{rest}"));
            prop_assert_eq!(pass_all(input.as_bytes(), chunk_bytes, capacity), expected.as_bytes());
        }
    }
}
