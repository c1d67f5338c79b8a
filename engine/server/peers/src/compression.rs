//! LZ4 compression of data for the network, which is suspended while it saves too little.

use lz4_flex::block;

/// After a failed attempt, at most this many blocks are sent uncompressed before the next one.
const SKIPPED_BLOCKS_MAX: u32 = 16;

/// Compresses the blocks of one connection independently of each other.
#[derive(Default)]
pub struct Compressor {
    output: Vec<u8>,
    /// The number of blocks to skip after the next failed attempt, and the number left to skip now.
    pause: u32,
    skip: u32,
}

impl Compressor {
    /// Returns `input` as an LZ4 block if that saves at least an eighth. Incompressible data is
    /// only sampled.
    pub fn compress(&mut self, input: &[u8]) -> Option<&[u8]> {
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        let capacity = block::get_maximum_output_size(input.len());
        self.output.resize(capacity.max(self.output.len()), 0);
        match block::compress_into(input, &mut self.output) {
            Ok(bytes) if bytes < input.len() - input.len() / 8 => {
                self.pause = 0;
                Some(&self.output[..bytes])
            }
            _ => {
                // A single failure causes no pause.
                self.skip = self.pause;
                self.pause = (self.pause * 2).clamp(1, SKIPPED_BLOCKS_MAX);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incompressible_data_suspends_compression_for_a_while() {
        let noise: Vec<u8> = (0..=255).collect();
        let mut compressor = Compressor::default();
        assert!((0..7).all(|_| compressor.compress(&noise).is_none()));
        let skipped = (0..100).position(|_| compressor.compress(&[0; 256]).is_some());
        assert!(matches!(skipped, Some(1..=16)), "{skipped:?}");
        assert!(compressor.compress(&[0; 256]).is_some());
    }
}
