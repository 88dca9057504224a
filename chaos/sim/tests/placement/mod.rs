//! Measures the placement planner on random layout changes: balance, zone spread, data movement and planning time.
//!
//! Fair shares and the minimum movement are computed with algorithms that are independent of the planner's. All results
//! except the times depend only on the seed.

mod history;
mod optimum;
mod report;
mod shares;

pub use history::{Changed, History, Kind, SIZE_CLASSES, SizeClass};
pub use optimum::{Minimum, minimum_moves};
pub use report::{Report, measure};
pub use shares::Shares;
