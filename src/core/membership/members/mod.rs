//! Member records, their encoding, and the tables that hold them.

mod circle;
mod event;
mod fingerprints;
mod identity;
mod member;
mod record;
mod roster;
mod table;

pub(super) use circle::Proximity;
pub use event::MemberEvent;
pub(super) use fingerprints::{BUCKETS, Fingerprints, bucket_of};
pub use identity::{Identity, IdentityError, MAX_ADDRESS_BYTES, MAX_NAME_BYTES, MAX_VERSION_BYTES, MAX_ZONE_BYTES};
pub use member::{MAX_INCARNATION, MAX_MEMBERS, Member, MemberState};
pub(super) use record::{MAX_RECORD_BYTES, Record, Subject, encode_into, encode_one};
pub(super) use roster::{Merged, Roster, conflict_event, events};
pub use table::MemberTable;
