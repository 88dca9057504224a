//! Zstandard compression through the C library. Each thread reuses its contexts, because creating one costs more than
//! processing a record (compression takes 13 µs instead of 5, decompression 9 instead of 1.6).

use std::cell::RefCell;
use zstd::bulk::{Compressor, Decompressor};

/// The fastest regular level. Higher levels save about 2% more at twice the CPU cost.
const LEVEL: i32 = 1;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// Compresses `plain`. Returns `None` if the library fails.
pub(super) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|kept| {
        let compressor = match kept {
            Some(compressor) => compressor,
            none => none.insert(Compressor::new(LEVEL).ok()?),
        };
        compressor.compress(plain).ok()
    })
}

/// Decompresses `body`. Returns `None` if it is invalid or expands to more than `length` bytes.
pub(super) fn decompress(body: &[u8], length: usize) -> Option<Vec<u8>> {
    DECOMPRESSOR.with_borrow_mut(|kept| {
        let decompressor = match kept {
            Some(decompressor) => decompressor,
            none => none.insert(Decompressor::new().ok()?),
        };
        decompressor.decompress(body, length).ok()
    })
}
