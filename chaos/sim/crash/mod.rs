//! Crash and corruption testing of a single store.
//!
//! [`enumerate`] cuts the power at every disk call of random scripts. [`flip`] corrupts the files one bit at a time.
//! Both recover the store through its public API and compare the result with a simple [`model`]. The same seed always
//! gives the same states.
//!
//! ```text
//!  script --> StoreHarness --> SimDisk --power cut at call n--> crash states --> recovery --> History::check
//! ```

#![allow(clippy::unwrap_used, reason = "panics in the harness are caught and reported as violations")]

mod enumeration;
mod flips;
pub mod golden;
mod harness;
mod history;
mod jobs;
pub mod model;
mod script;
mod states;
mod written;

pub use enumeration::{CrashViolation, enumerate};
pub use flips::{Coverage, FileFlips, Flips, flip};
pub use harness::{CompactionStatus, Stage, StoreHarness};
pub use jobs::{JobRunner, JobSchedule};
pub use states::StateCounts;
pub use written::{CorruptRange, EncryptionMode, Impact, ShutdownKind, WrittenStore};
