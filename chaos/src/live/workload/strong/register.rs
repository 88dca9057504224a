//! The register workload: reads, writes, deletes and compare-and-sets of one key.

use super::history::Group;
use super::session::{Failure, Session};

/// Performs one random operation on the current register.
pub(super) async fn step(session: &mut Session) -> Result<(), Failure> {
    let group = Group::Register(session.history().current_group());
    let value = Some(session.history().new_value(0));
    match session.random.below(10) {
        0 => session.write(group, None, None).await,
        1 | 2 => session.write(group, value, None).await,
        3..=5 => {
            let read = session.read(group, 0).await?;
            session.write(group, value, Some(read)).await
        }
        _ => session.read(group, 0).await.map(drop),
    }
}
