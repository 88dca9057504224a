//! The permanent settings that a request gives a prefix.

use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::{Layout, LayoutError, PartitionRule, PendingRule};

/// The settings to add to a prefix. It keeps those that it has.
#[derive(Debug)]
pub(crate) struct Switch {
    pub(crate) prefix: KeyPrefix,
    pub(crate) is_strong: bool,
    pub(crate) is_counter: bool,
    pub(crate) partition_segments: Option<u8>,
}

impl Switch {
    /// Returns whether `layout` has all of the settings.
    pub(super) fn is_in(&self, layout: &Layout) -> bool {
        self.missing_rule(layout).is_none()
            && !self.lacks_counters(layout)
            && (!self.is_strong || layout.is_strong(self.prefix.as_bytes()))
    }

    /// Returns whether `layout` has frozen the prefix for these partition keys.
    pub(super) fn is_pending_in(&self, layout: &Layout) -> bool {
        let pending = layout.partition_keys.pending();
        pending.is_some_and(|pending| Some(&pending.rule) == self.missing_rule(layout).as_ref())
    }

    /// Returns the successor of a `layout` that lacks a setting.
    pub(super) fn next_layout(&self, layout: &Layout) -> Result<Layout, LayoutError> {
        if self.lacks_counters(layout) {
            let next = layout.with_counter_prefix(self.prefix.clone())?;
            // The type is permanent, so it must not be set if the other settings are refused.
            if !self.is_in(&next) {
                self.next_layout(&next)?;
            }
            return Ok(next);
        }
        let Some(rule) = self.missing_rule(layout) else { return layout.with_strong_prefix(self.prefix.clone()) };
        let frozen = layout.with_pending_rule(Some(PendingRule { rule, becomes_strong: self.is_strong }))?;
        // A rule that cannot be activated must not freeze its prefix.
        frozen.with_activated_rule(0)?;
        Ok(frozen)
    }

    fn lacks_counters(&self, layout: &Layout) -> bool {
        self.is_counter && !layout.counters.covers(self.prefix.as_bytes())
    }

    fn missing_rule(&self, layout: &Layout) -> Option<PartitionRule> {
        let rule = PartitionRule { prefix: self.prefix.clone(), segments: self.partition_segments? };
        if layout.partition_keys.rules().contains(&rule) { None } else { Some(rule) }
    }
}
