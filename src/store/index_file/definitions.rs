//! Sets of index definitions, and the part of them that the index of a segment covers.

use dunlin_model::filter::IndexDefinition;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Finds the definitions that apply to a key without visiting the others.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    /// Grows with each change to the definitions of a store. It is not stored.
    version: u64,
    ids: BTreeSet<u64>,
    by_prefix: BTreeMap<Vec<u8>, Vec<(u64, IndexDefinition)>>,
    prefix_lengths: BTreeSet<usize>,
}

/// The definitions for which the index of a segment has all entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage {
    /// The definitions at the last update of the index. Empty for a file that an earlier process has written.
    definitions: Arc<Definitions>,
    /// The ids of the definitions that apply to a live record of the segment. A file stores only these, so other
    /// definitions are added and removed without changing it.
    used: Arc<BTreeSet<u64>>,
}

impl Definitions {
    pub(crate) fn new<'a>(version: u64, definitions: impl IntoIterator<Item = &'a IndexDefinition>) -> Self {
        let mut set = Definitions { version, ..Definitions::default() };
        for definition in definitions {
            let id = definition.id();
            set.ids.insert(id);
            set.by_prefix.entry(definition.prefix().to_vec()).or_default().push((id, definition.clone()));
            set.prefix_lengths.insert(definition.prefix().len());
        }
        set
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    /// Returns the definitions with a prefix of `key`, and their ids.
    pub(crate) fn matching<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a (u64, IndexDefinition)> {
        let prefixes = self.prefix_lengths.iter().map_while(move |length| key.get(..*length));
        prefixes.filter_map(move |prefix| self.by_prefix.get(prefix)).flatten()
    }

    /// Returns the lowest prefix that is at least `start`.
    pub(crate) fn first_prefix_from(&self, start: &[u8]) -> Option<&[u8]> {
        let (prefix, _) = self.by_prefix.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next()?;
        Some(prefix.as_slice())
    }
}

impl Coverage {
    /// Returns the coverage of a file with this [list of ids](Self::encode).
    pub(crate) fn decode(list: &[u8]) -> Self {
        let used = list.as_chunks::<8>().0.iter().map(|id| u64::from_le_bytes(*id)).collect();
        Coverage { definitions: Arc::default(), used: Arc::new(used) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.used.iter().flat_map(|id| id.to_le_bytes()).collect()
    }

    pub(crate) fn definitions(&self) -> &Arc<Definitions> {
        &self.definitions
    }

    pub(crate) fn version(&self) -> u64 {
        self.definitions.version
    }

    pub(crate) fn covers(&self, id: u64) -> bool {
        self.definitions.contains(id) || self.uses(id)
    }

    /// Returns whether the index may have entries for a definition.
    pub(crate) fn uses(&self, id: u64) -> bool {
        self.used.contains(&id)
    }

    pub(crate) fn uses_only(&self, definitions: &Definitions) -> bool {
        self.used.is_subset(&definitions.ids)
    }

    pub(crate) fn mark_used(&mut self, id: u64) {
        if !self.uses(id) {
            Arc::make_mut(&mut self.used).insert(id);
        }
    }

    /// Returns those of `definitions` that are not covered.
    pub(crate) fn lacking(&self, definitions: &Definitions) -> Definitions {
        let lacking = definitions.by_prefix.values().flatten().filter(|(id, _)| !self.covers(*id));
        Definitions::new(definitions.version, lacking.map(|(_, definition)| definition))
    }

    /// Returns the coverage of exactly `definitions`. The caller must index the records of the lacking ones.
    pub(crate) fn with_definitions(&self, definitions: &Arc<Definitions>) -> Self {
        Coverage { definitions: Arc::clone(definitions), used: Arc::new(&*self.used & &definitions.ids) }
    }
}
