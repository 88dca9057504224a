//! Listings and queries, as a client of one node. See docs/internals/listing.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `page_context` | The node, the budget and the settings of one page |
//! | `candidates` | Collects the keys that may have a value |
//! | `snapshot` | Makes a page of strong keys within one partition key a snapshot |
//! | `states` | Reads the candidates |
//! | `item` | Turns the state of a key into an item |
//! | `draft` | Puts the items in order, and decides where a page ends |
//! | `pages` | Runs these stages, and applies the filter |
//! | `last_keys` | Finds the keys that a generated key must follow |

mod candidates;
mod counters;
mod draft;
mod item;
mod last_keys;
mod page_context;
mod pages;
mod snapshot;
mod states;
#[cfg(test)]
mod tests;

pub use candidates::ListingMode;
pub use draft::ListPage;
pub use item::{ListDetail, ListItem, ListedValues};
pub use last_keys::last_keys;
pub use page_context::{ListingError, PageBudget, PageContext, Work, visible_values};
pub use pages::Pager;
