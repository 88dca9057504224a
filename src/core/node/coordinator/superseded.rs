//! How a write depends on the versions that it supersedes.

use crate::control::View;
use crate::node::context::{Context, NodeEvent};
use crate::node::local::Replica;
use crate::replication::{Condition, Failure, NewContent};
use dunlin_model::base::limits::{MAX_SIBLING_BYTES, MAX_SIBLINGS};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{Actor, Content, DotSet, Filled, Version, bytes_of_all, has_value};
use dunlin_model::policy::Conflicts;
use std::cmp::Reverse;

/// Returns the version whose expiry a write with the context `seen` keeps. Of the values that a read returns and the write
/// supersedes, it is the last to expire, so that merging siblings never shortens the life of their data. An outdated
/// context may cover none of them, and their successors then decide.
pub(crate) fn expiry_source<'a>(
    visible: &'a Filled,
    seen: &DotSet,
    wall: WallTime,
    conflicts: Conflicts,
) -> Option<&'a Content> {
    let expiry = |content: &Content| content.expires_at.unwrap_or(WallTime(u64::MAX));
    let mut values = Vec::from_iter(visible.versions.iter().filter(|version| expiry(&version.content) > wall));
    values.sort_by_key(|version| Reverse((version.content.written_at, version.dot)));
    if let Some(winner) = conflicts.winner(values.iter().map(|version| &*version.content)) {
        let newest = *values.get(winner)?;
        values.retain(|version| version.dot == newest.dot || version.content.merges_with(&newest.content));
    }
    let last = values.into_iter().max_by_key(|version| (seen.contains(version.dot), expiry(&version.content)))?;
    Some(&last.content)
}

/// Returns the conflict policy of a key.
pub(crate) fn conflicts_of(view: &View, key: &Key) -> Conflicts {
    if key.is_internal() {
        return Conflicts::Siblings;
    }
    view.namespaces.effective(key.as_bytes()).and_then(|namespace| namespace.conflicts).unwrap_or_default()
}

/// Returns the `versions` that one of them in `seen` has overwritten. A write with that context must supersede them too, or
/// they would return (race rule). The same holds for a version that has only changed the expiry of one in `seen` (renewal rule).
pub(crate) fn race_losers<'a>(
    conflicts: Conflicts,
    versions: impl Iterator<Item = &'a Version> + Clone,
    seen: &DotSet,
) -> DotSet {
    let winners = versions.clone().filter(|version| seen.contains(version.dot));
    let losers = versions.filter(|loser| {
        loser.content.renewed().is_some_and(|dot| seen.contains(dot))
            || winners.clone().any(|winner| conflicts.overwrites(winner, loser))
    });
    losers.map(|loser| loser.dot).collect()
}

/// Returns whether `condition` holds for `visible`. The `losers` have lost a race with versions in the write's context.
pub(crate) fn condition_holds(condition: &Condition, visible: &Filled, losers: &DotSet, now: WallTime) -> bool {
    if condition.holds(visible, now) {
        return true;
    }
    // The winner of a race got its entity tag before it met the losers, and a touched value before the touch.
    let earlier = |version: &Version| match version.content.renewed() {
        Some(dot) => Some(Version { dot, ..version.clone() }),
        None => (!losers.contains(version.dot)).then(|| version.clone()),
    };
    let versions = visible.versions.iter().filter_map(earlier).collect();
    matches!(condition, Condition::LiveHashIn(_)) && condition.holds(&Filled { versions, context: DotSet::EMPTY }, now)
}

/// Returns whether a counter has changed since the context `seen`, which does not tell how much of a newer version the
/// client has seen.
pub(crate) fn is_counter_newer(seen: Option<&DotSet>, visible: &Filled, now: WallTime) -> bool {
    seen.is_some_and(|seen| has_value(&visible.versions, now) && !visible.live_dots().is_subset(seen))
}

/// Returns whether [`race_losers`] needs versions of `visible` whose values are not in `own`.
pub(super) fn lacks_rivals(own: &Filled, visible: &Filled, seen: &DotSet) -> bool {
    let dots = || visible.versions.iter().map(|version| version.dot);
    // Only a version from the register can be a renewal.
    let may_have_loser = dots().any(|dot| seen.contains(dot) || dot.actor == Actor::STRONG);
    dots().any(|dot| !own.has(dot)) && may_have_loser && dots().any(|dot| !seen.contains(dot))
}

/// Rejects a write whose contexts show that the cluster or this node's store has been rolled back.
pub(super) fn check_contexts(
    cx: &mut Context,
    replica: Option<&Replica>,
    seen: &DotSet,
    visible: &DotSet,
) -> Result<(), Failure> {
    // A GC watermark above the current epoch predates a cluster restore, and would supersede unread versions.
    let epoch = cx.view.layouts.newest().epoch.min(cx.me.actor.epoch());
    if seen.gc_watermark() > epoch {
        return Err(Failure::NotReady);
    }
    // If a dot of this actor is above its counter, the next dot may have been used before (unique-dot rule).
    let allocated = replica.map_or(0, Replica::allocated);
    if [visible, seen].iter().any(|context| context.of(cx.me.actor).is_some_and(|own| own.highest() > allocated)) {
        cx.emit(NodeEvent::CounterBehind);
        return Err(Failure::NotReady);
    }
    Ok(())
}

/// Rejects a put that would leave too many or too large siblings (sibling-limit rule). A delete always passes, and so
/// does a plain put, which supersedes all of `own`.
pub(crate) fn check_siblings(content: Option<&NewContent>, own: &Filled, seen: &DotSet) -> Result<(), Failure> {
    let Some(content) = content else { return Ok(()) };
    let surviving = || own.versions.iter().filter(|version| !seen.contains(version.dot));
    if surviving().count() >= MAX_SIBLINGS {
        return Err(Failure::TooManySiblings { limit: MAX_SIBLINGS });
    }
    if surviving().next().is_some() && content.bytes() + bytes_of_all(surviving()) > MAX_SIBLING_BYTES {
        return Err(Failure::SiblingsTooLarge { limit: MAX_SIBLING_BYTES });
    }
    Ok(())
}
