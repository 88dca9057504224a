//! Runs the locks of [`dunlin_core::locks`] on behalf of callers.

mod keys;

pub use keys::CallerKeys;
