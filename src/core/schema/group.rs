//! The switches that one layout makes together.

use super::switch::Switch;
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::PolicyEdit;
use dunlin_model::ring::{KeySchema, Layout, LayoutError, SchemaChange};

/// New schemas that are applied or cancelled together, with the other settings of their namespaces.
pub(super) struct Group {
    first: (KeyPrefix, KeySchema),
    further: Vec<(KeyPrefix, KeySchema)>,
    edits: Vec<(String, PolicyEdit)>,
    /// Whether any prefix has keys, which only a conversion can keep.
    has_keys: bool,
    is_conversion: bool,
}

impl Group {
    /// Returns the group of only `switch`, which follows `layout`. `key` is one of the keys of its prefix.
    pub(super) fn new(switch: &Switch, layout: &Layout, key: Option<&KeyPrefix>) -> Group {
        Group {
            first: (switch.prefix.clone(), switch.schema_after(layout)),
            further: Vec::new(),
            edits: Vec::from_iter(switch.policy_edit()),
            has_keys: key.is_some(),
            is_conversion: switch.keeps_keys(layout),
        }
    }

    /// Appends `other`. Returns false instead if the result would be cancelled because of existing keys.
    pub(super) fn add(&mut self, other: Group) -> bool {
        let has_keys = self.has_keys || other.has_keys;
        let is_conversion = self.is_conversion && other.is_conversion;
        if has_keys && !is_conversion {
            return false;
        }
        self.has_keys = has_keys;
        self.is_conversion = is_conversion;
        self.further.push(other.first);
        self.further.extend(other.further);
        self.edits.extend(other.edits);
        true
    }

    pub(super) fn prefix_count(&self) -> usize {
        1 + self.further.len()
    }

    pub(super) fn edits(&self) -> &[(String, PolicyEdit)] {
        &self.edits
    }

    /// Returns the successor of `layout` in which the change is pending. `policies` has the entries after [`Self::edits`].
    pub(super) fn begin(self, layout: &Layout, policies: String) -> Result<Layout, LayoutError> {
        let begun = SchemaChange::begin_several(layout, self.first, self.further, policies)?;
        Ok(if self.has_keys { SchemaChange::catching_up(begun) } else { begun })
    }
}
