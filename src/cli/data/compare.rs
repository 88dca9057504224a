//! Decides whether importing the lines of a key would change it.

use super::entry::{Content, Expiry, Line};
use anyhow::Result;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// An import shifts an expiry time by the duration of its request.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(1);

/// The unexpired values of one key, without their order and modification times.
#[derive(Default)]
pub(crate) struct KeyContents {
    /// The hashes of the parts so far, by the position of their sibling.
    parts: BTreeMap<usize, blake3::Hasher>,
    /// For each value, a hash of its bytes and attributes, and its expiry time.
    values: Vec<([u8; 32], Option<SystemTime>)>,
}

impl KeyContents {
    /// Adds the next line of the key. Values that have expired at `now` are left out.
    pub(crate) fn add(&mut self, line: &[u8], now: SystemTime) -> Result<()> {
        let entry = match Line::parse(line)? {
            Line::Entry(entry) => entry,
            Line::Part(part) => {
                let hasher = self.parts.entry(part.sibling).or_default();
                if part.offset == 0 {
                    hasher.reset();
                }
                hasher.update(&part.bytes);
                return Ok(());
            }
        };
        for (position, sibling) in entry.siblings.iter().enumerate().filter(|(_, sibling)| sibling.is_live_at(now)) {
            let bytes = match &sibling.content {
                Content::Inline(bytes) => blake3::hash(bytes).into(),
                Content::InParts { .. } => self.parts.remove(&position).unwrap_or_default().finalize().into(),
                Content::Incomplete => [0; 32],
            };
            let attributes = serde_json::to_vec(&(&sibling.content_type, &sibling.metadata, &sibling.headers))?;
            let expiry = if let Expiry::At(time) = sibling.expiry { Some(time) } else { None };
            self.values.push((blake3::keyed_hash(&bytes, &attributes).into(), expiry));
        }
        self.values.sort_unstable();
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn is_like(&self, other: &KeyContents) -> bool {
        self.values.len() == other.values.len()
            && self.values.iter().zip(&other.values).all(|pair| match pair {
                ((one, Some(a)), (other, Some(b))) => one == other && *a.max(b) <= *a.min(b) + EXPIRY_TOLERANCE,
                (one, other) => one == other,
            })
    }
}
