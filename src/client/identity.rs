//! Decides which cluster a client belongs to. This module performs no I/O.
//!
//! Unless the user gives a cluster id, the client surveys its seeds (the configured URLs) and chooses the cluster of all
//! that respond, or else that of a majority of all seeds. The choice is never replaced. Until a majority has confirmed
//! it, one seed in another cluster stops the client, because either cluster could be the intended one.

use dunlin_model::base::ClusterId;
use std::collections::{BTreeMap, BTreeSet};

/// No cluster has this id. A client sends it while it knows no id, so that a node refuses the request
/// until the client has checked that node.
pub(crate) const UNKNOWN_CLUSTER: ClusterId = ClusterId(0);

/// The node at a URL is not in the client's cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{url} is in the wrong cluster: expected {expected}, found cluster {found}; check the URL and that node's data directory"
)]
pub struct WrongCluster {
    url: String,
    expected: String,
    found: ClusterId,
}

/// The client cannot tell which of the clusters at its URLs is the intended one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the URLs belong to different clusters: {0}. A node may have started without its data directory. Remove the wrong \
     URLs, or set the cluster id (--cluster-id or DUNLIN_CLUSTER_ID for a command)"
)]
pub struct DifferentClusters(String);

/// The cluster of a client, and the cluster that each seed has last reported.
#[derive(Debug)]
pub(crate) struct Identity {
    seeds: BTreeSet<String>,
    origins: BTreeMap<String, ClusterId>,
    chosen: Option<ClusterId>,
    /// Whether the user or a majority of the seeds has named the chosen cluster.
    is_confirmed: bool,
    has_surveyed: bool,
    warn: fn(&str),
}

impl Identity {
    pub(crate) fn new(seeds: &[String], expected: Option<ClusterId>) -> Identity {
        Identity {
            seeds: seeds.iter().cloned().collect(),
            origins: BTreeMap::new(),
            chosen: expected,
            is_confirmed: expected.is_some(),
            has_surveyed: false,
            warn: |_| {},
        }
    }

    pub(crate) fn set_warning_handler(&mut self, warn: fn(&str)) {
        self.warn = warn;
    }

    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.chosen
    }

    pub(crate) fn seeds(&self) -> &BTreeSet<String> {
        &self.seeds
    }

    /// Returns whether a survey must precede the next request. The first response of a single seed replaces it.
    pub(crate) fn needs_survey(&self) -> bool {
        !self.is_confirmed && self.seeds.len() > 1 && (!self.has_surveyed || self.check_agreement().is_err())
    }

    /// Returns whether a majority of the seeds has reported one id, so that a survey need not wait for the others.
    pub(crate) fn is_decisive(&self, found: &BTreeMap<String, ClusterId>) -> bool {
        let ids = Vec::from_iter(self.seeds.iter().filter_map(|url| found.get(url)));
        ids.iter().any(|id| self.is_majority(ids.iter().filter(|other| *other == id).count()))
    }

    /// Returns the value of the `Dunlin-Cluster` request header.
    pub(crate) fn id_to_send(&self) -> Option<ClusterId> {
        if self.chosen.is_none() && self.seeds.len() == 1 {
            return None;
        }
        Some(self.id().unwrap_or(UNKNOWN_CLUSTER))
    }

    /// Records the origins of some URLs, and chooses the cluster if that has become possible.
    pub(crate) fn record_survey(&mut self, found: &BTreeMap<String, ClusterId>) {
        let known_errors = self.wrong_seeds();
        self.has_surveyed = true;
        for (url, origin) in found {
            if self.seeds.contains(url) {
                self.origins.insert(url.clone(), *origin);
            }
        }
        if self.chosen.is_none() {
            self.choose();
        }
        if self.chosen.is_some_and(|chosen| self.is_majority(self.support(chosen))) {
            self.is_confirmed = true;
        }
        for error in self.wrong_seeds() {
            if self.is_confirmed && !known_errors.contains(&error) {
                (self.warn)(&error.to_string());
            }
        }
    }

    /// Records the origin of a response, and fails unless it is the chosen cluster.
    pub(crate) fn check_response(&mut self, url: &str, origin: ClusterId) -> Result<(), WrongCluster> {
        if self.seeds.contains(url) && self.origins.get(url) != Some(&origin) {
            self.record_survey(&BTreeMap::from([(url.to_owned(), origin)]));
        }
        if self.chosen != Some(origin) {
            return Err(self.wrong_cluster(url, origin));
        }
        Ok(())
    }

    /// Fails if the seeds are in several clusters, and the chosen one, if any, is not confirmed.
    pub(crate) fn check_agreement(&self) -> Result<(), DifferentClusters> {
        if self.is_confirmed || self.origins.is_empty() || (self.chosen.is_some() && self.wrong_seeds().is_empty()) {
            return Ok(());
        }
        let mut facts =
            Vec::from_iter(self.origins.iter().map(|(url, origin)| format!("{url} is in cluster {origin}")));
        if let Some(chosen) = &self.chosen {
            facts.push(format!("and this client has been using cluster {chosen}"));
        }
        Err(DifferentClusters(facts.join(", ")))
    }

    /// Returns whether the seed `url` is known to be in another cluster.
    pub(crate) fn is_wrong(&self, url: &str) -> bool {
        self.origins.get(url).zip(self.chosen.as_ref()).is_some_and(|(origin, chosen)| origin != chosen)
    }

    fn choose(&mut self) {
        let Some(best) = self.origins.values().copied().max_by_key(|origin| self.support(*origin)) else { return };
        let support = self.support(best);
        if support < self.origins.len() && !self.is_majority(support) {
            return;
        }
        let seeds = self.seeds.len();
        if 2 * support < seeds {
            (self.warn)(&format!(
                "using cluster {best}, although only {support} of {seeds} URLs responded; set the cluster id to rule out a \
                 wrong cluster"
            ));
        }
        self.chosen = Some(best);
    }

    fn support(&self, cluster: ClusterId) -> usize {
        self.origins.values().filter(|origin| **origin == cluster).count()
    }

    fn is_majority(&self, seeds: usize) -> bool {
        2 * seeds > self.seeds.len()
    }

    fn wrong_seeds(&self) -> Vec<WrongCluster> {
        let wrong = self.origins.iter().filter(|(url, _)| self.is_wrong(url));
        wrong.map(|(url, origin)| self.wrong_cluster(url, *origin)).collect()
    }

    fn wrong_cluster(&self, url: &str, found: ClusterId) -> WrongCluster {
        let expected = self.chosen.map_or("the cluster of the other URLs".into(), |id| format!("cluster {id}"));
        WrongCluster { url: url.to_owned(), expected, found }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the origins of the seeds a, b and c, in that order.
    fn found(origins: &[ClusterId]) -> BTreeMap<String, ClusterId> {
        ["a", "b", "c"].map(String::from).into_iter().zip(origins.iter().copied()).collect()
    }

    fn surveyed(expected: Option<u128>, origins: &[ClusterId]) -> Identity {
        let mut identity = Identity::new(&["a", "a", "a", "b", "c"].map(String::from), expected.map(ClusterId));
        identity.record_survey(&found(origins));
        identity
    }

    #[test]
    fn majority_of_distinct_seeds_decides_and_is_never_replaced() {
        let mut identity = surveyed(None, &[9, 1, 1].map(ClusterId));
        assert!(identity.check_response("a", ClusterId(9)).is_err());
        identity.record_survey(&found(&[9, 9, 9].map(ClusterId)));
        assert_eq!((identity.id_to_send(), identity.check_agreement()), (Some(ClusterId(1)), Ok(())));
        assert_eq!(identity.check_response("a", ClusterId(1)), Ok(()));
    }

    #[test]
    fn explicit_id_overrules_the_majority() {
        let identity = surveyed(Some(1), &[9, 9, 1].map(ClusterId));
        assert_eq!((identity.id(), identity.check_agreement()), (Some(ClusterId(1)), Ok(())));
    }

    #[test]
    fn tie_is_an_error_until_another_seed_responds() {
        let mut identity = surveyed(None, &[9, 1].map(ClusterId));
        assert!(identity.check_agreement().is_err() && identity.needs_survey());
        identity.record_survey(&found(&[9, 1, 1].map(ClusterId)));
        assert_eq!((identity.id(), identity.check_agreement()), (Some(ClusterId(1)), Ok(())));
    }

    #[test]
    fn choice_of_a_minority_is_unusable_once_a_seed_contradicts_it() {
        let mut identity = surveyed(None, &[ClusterId(9)]);
        assert_eq!(identity.check_agreement(), Ok(()));
        for url in ["b", "c"] {
            assert!(identity.check_response(url, ClusterId(1)).is_err());
            assert!(identity.check_agreement().is_err());
        }
    }
}
