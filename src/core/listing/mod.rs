//! Listings and queries, as a client of one node. See docs/internals/listing.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `io` | The requests that a driver performs |
//! | `range` | The keys that remain, and every decision that depends on their order |
//! | `candidates` | Collects the keys that may have a value |
//! | `states` | Reads the candidates |
//! | `item` | Turns the state of a key into an item |
//! | `pages` | Runs these stages, applies the filter, and decides where a page ends |

mod candidates;
mod io;
mod item;
mod pages;
mod range;
mod states;
#[cfg(test)]
mod tests;

pub use candidates::ListingMode;
pub use io::{ListingError, ListingIo};
pub use item::{ItemFormat, ListItem, ListedValues};
pub use pages::{ListPage, Pager};
pub use range::{KeyRange, successor};
