//! A client that writes JSON documents under partition keys, and compares indexed queries with its own copy.

use dunlin_api::Page;
use dunlin_client::{Cluster, Method, Request, RequestError};
use dunlin_model::base::Random;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const PARTITION_KEYS: u64 = 4;
const RANKS: u64 = 1_000;

/// The client creates no document while it has this many, so that one page holds all results.
const MAX_DOCUMENTS: usize = 40;

/// Why an operation has not succeeded.
#[derive(Debug)]
pub(super) enum StepError {
    /// A fault can cause this failure.
    Unavailable(String),
    Violation(String),
}

impl From<RequestError> for StepError {
    fn from(error: RequestError) -> StepError {
        match error {
            RequestError::Refused(problem) => StepError::Violation(format!("accurate errors: {problem}")),
            RequestError::Unavailable(why) | RequestError::OutcomeUnknown(why) => StepError::Unavailable(why),
        }
    }
}

/// The only writer of a namespace that starts without keys.
pub(super) struct Documents {
    prefix: &'static str,
    random: Random,
    /// The indexed field of each document.
    ranks: BTreeMap<String, u64>,
    /// The keys of writes with an unknown outcome. They are neither checked nor written again.
    in_doubt: BTreeSet<String>,
}

impl Documents {
    pub(super) fn new(prefix: &'static str, random: Random) -> Documents {
        Documents { prefix, random, ranks: BTreeMap::new(), in_doubt: BTreeSet::new() }
    }

    /// Writes one document, and then queries one partition key or the whole namespace.
    pub(super) async fn step(&mut self, client: &Cluster) -> Result<(), StepError> {
        let group = format!("{}{}/", self.prefix, self.random.below(PARTITION_KEYS));
        self.write(client, &group).await?;
        let prefix = if self.random.chance(0.3) { self.prefix } else { &group };
        let lowest = self.random.below(RANKS / 2);
        let query =
            json!({"prefix": prefix, "where": [{"field": "/rank", "ge": lowest}], "order_by": "/rank", "limit": 1000});
        let response = client.send(Request::raw(Method::POST, "/query").json(&query)).await?;
        let page: Page = response.parse().map_err(|error| StepError::Violation(error.to_string()))?;
        if page.next.is_some() {
            return Err(StepError::Unavailable("the query returned only a part of its results".into()));
        }
        self.compare(prefix, lowest, page.items.into_iter().filter_map(|item| item.key).collect())
            .map_err(StepError::Violation)
    }

    async fn write(&mut self, client: &Cluster, group: &str) -> Result<(), RequestError> {
        let existing = self.ranks.keys().nth(self.random.below(MAX_DOCUMENTS as u64) as usize).cloned();
        let is_delete = existing.is_some() && self.random.chance(0.5);
        let key = existing.unwrap_or_else(|| format!("{group}{:x}", self.random.u64()));
        let rank = self.random.below(RANKS);
        let request = if is_delete {
            Request::delete(key.as_bytes())
        } else {
            Request::put(key.as_bytes(), json!({"rank": rank}).to_string()).query("ttl", "24h")
        };
        let result = client.send(request).await;
        match result {
            Ok(_) if is_delete => _ = self.ranks.remove(&key),
            Ok(_) => _ = self.ranks.insert(key, rank),
            Err(RequestError::OutcomeUnknown(_)) => {
                self.ranks.remove(&key);
                self.in_doubt.insert(key);
            }
            Err(_) => {}
        }
        result.map(drop)
    }

    fn compare(&self, prefix: &str, lowest: u64, mut found: Vec<String>) -> Result<(), String> {
        found.retain(|key| !self.in_doubt.contains(key));
        let mut expected =
            Vec::from_iter(self.ranks.iter().filter(|(key, rank)| key.starts_with(prefix) && **rank >= lowest));
        expected.sort_by_key(|(_, rank)| **rank);
        if found.iter().eq(expected.iter().map(|(key, _)| *key)) {
            return Ok(());
        }
        Err(format!("a query of {prefix} from rank {lowest} returned {found:?} instead of {expected:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_must_return_exactly_the_known_matches_in_order() {
        let mut documents = Documents::new("", Random::from_seed(1));
        documents.ranks = [("a".into(), 7), ("b".into(), 6), ("c".into(), 1)].into();
        documents.in_doubt.insert("d".into());
        let passes = |keys: &str| documents.compare("", 5, keys.chars().map(String::from).collect()).is_ok();
        assert_eq!(["ba", "bda", "ab", "b", "cba"].map(passes), [true, true, false, false, false]);
    }
}
