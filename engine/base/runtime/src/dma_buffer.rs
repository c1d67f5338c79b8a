//! Buffers that are aligned for direct IO. They are glommio's, which builds only for 64-bit
//! processors and glibc.

#[cfg(glommio)]
pub use glommio::io::DmaBuffer;
#[cfg(not(glommio))]
pub use portable::DmaBuffer;

/// Allocates a buffer that is aligned for direct IO.
pub fn allocate(bytes: usize) -> DmaBuffer {
    #[cfg(glommio)]
    return glommio::allocate_dma_buffer_global(bytes);
    #[cfg(not(glommio))]
    DmaBuffer::new(bytes)
}

#[cfg(not(glommio))]
mod portable {
    use std::ops::Range;

    const ALIGNMENT: usize = 4096;

    /// A buffer that is aligned for direct IO.
    #[derive(Debug)]
    pub struct DmaBuffer {
        memory: Vec<u8>,
        aligned: Range<usize>,
    }

    #[expect(missing_docs, clippy::len_without_is_empty, reason = "as in glommio")]
    impl DmaBuffer {
        pub(super) fn new(bytes: usize) -> Self {
            let memory = vec![0; bytes + ALIGNMENT];
            let start = memory.as_ptr().align_offset(ALIGNMENT);
            let aligned = start..start + bytes;
            Self { memory, aligned }
        }

        pub fn len(&self) -> usize {
            self.aligned.len()
        }

        pub fn as_bytes(&self) -> &[u8] {
            &self.memory[self.aligned.clone()]
        }

        pub fn as_bytes_mut(&mut self) -> &mut [u8] {
            &mut self.memory[self.aligned.clone()]
        }

        pub fn as_ptr(&self) -> *const u8 {
            self.as_bytes().as_ptr()
        }

        pub fn as_mut_ptr(&mut self) -> *mut u8 {
            self.as_bytes_mut().as_mut_ptr()
        }
    }
}
