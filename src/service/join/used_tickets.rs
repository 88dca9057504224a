//! The issuer's persistent record of the nodes that it has admitted with tickets.

use super::ticket::Invitation;
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::state_files::{StateFile, table};
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use serde::{Deserialize, Serialize};

const FILE: StateFile<Saved> = StateFile::new(&table::USED_TICKETS);

/// Maximum number of entries. Each one requires a ticket from an operator, and is removed some time after the ticket
/// expires.
const MAX_ENTRIES: usize = 4096;

/// How long an entry is kept after its ticket expires, in case the clock is set back.
const RETENTION_SECONDS: u64 = 7 * 24 * 3600;

/// How long a name stays reserved for a node that was admitted but has not appeared as a member.
const RESERVATION_SECONDS: u64 = 60;

/// The uses of tickets, saved in the issuer's data directory so that a restart does not make a single-use ticket valid
/// again.
#[derive(Debug)]
pub(super) struct UsedTickets {
    directory: DataDir,
    entries: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    invitation: u64,
    admitted_at: u64,
    node: NodeId,
    name: String,
    /// Hash of the joining node's public key.
    key_hash: [u8; 32],
    expires: u64,
}

/// The reason that a ticket cannot be redeemed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RedeemError {
    /// The single-use ticket was used by another node.
    #[error(
        "this ticket was already used by node {name:?} ({node}), and a ticket with a name admits one node. Get a new one \
         with `dunlin cluster invite`. If you do not recognize that node, run `dunlin cluster revoke`"
    )]
    Used {
        /// The node that used the ticket.
        node: NodeId,
        /// That node's name.
        name: String,
    },
    /// The node's id was admitted with another key.
    #[error("node {0} has already joined with another key; empty the data directory and join again")]
    OtherKey(NodeId),
    /// The list of used tickets is full.
    #[error("{MAX_ENTRIES} nodes have joined recently, which is the limit; try again later")]
    Full,
    /// The list of used tickets cannot be saved.
    #[error("the issuer cannot record the ticket as used: {0}")]
    Persist(#[from] ServeError),
}

impl UsedTickets {
    /// Loads the list. A missing file counts as empty.
    pub(super) fn open(directory: &DataDir) -> Result<UsedTickets, ServeError> {
        let entries = directory.load(&FILE)?.map(|saved| saved.entries).unwrap_or_default();
        Ok(UsedTickets { directory: directory.clone(), entries })
    }

    /// Checks that the node may use the invitation. Returns its name if it was admitted before.
    pub(super) fn check(
        &self,
        invitation: &Invitation,
        node: NodeId,
        key_hash: [u8; 32],
    ) -> Result<Option<&str>, RedeemError> {
        let other = self.entries.iter().find(|entry| entry.invitation == invitation.number && entry.node != node);
        if let Some(entry) = other
            && !invitation.name.is_empty()
        {
            return Err(RedeemError::Used { node: entry.node, name: entry.name.clone() });
        }
        match self.entries.iter().rfind(|entry| entry.node == node) {
            Some(entry) if entry.key_hash != key_hash => Err(RedeemError::OtherKey(node)),
            entry => Ok(entry.map(|entry| entry.name.as_str())),
        }
    }

    /// Returns whether any recorded node has this name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }

    /// Returns the node that was admitted under `name` moments ago, and that may still be starting.
    pub(super) fn starting_node(&self, name: &str, now: u64) -> Option<NodeId> {
        let is_recent = |entry: &Entry| now.abs_diff(entry.admitted_at) <= RESERVATION_SECONDS;
        self.entries.iter().rfind(|entry| entry.name == name && is_recent(entry)).map(|entry| entry.node)
    }

    /// Durably records the use of an invitation. The same node and key may redeem it again, because the response may have
    /// been lost.
    pub(super) fn redeem(
        &mut self,
        invitation: &Invitation,
        node: NodeId,
        name: &str,
        key_hash: [u8; 32],
        now: u64,
    ) -> Result<(), RedeemError> {
        self.check(invitation, node, key_hash)?;
        let mut entries = self.entries.clone();
        entries.retain(|entry| (entry.invitation, entry.node) != (invitation.number, node));
        entries.retain(|entry| entry.expires.saturating_add(RETENTION_SECONDS) > now);
        if entries.len() >= MAX_ENTRIES {
            return Err(RedeemError::Full);
        }
        let expires = invitation.expires;
        let invitation = invitation.number;
        entries.push(Entry { invitation, admitted_at: now, node, name: name.into(), key_hash, expires });
        let saved = Saved { entries };
        self.directory.save(&FILE, &saved)?;
        self.entries = saved.entries;
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::join::ticket::tests::{CLUSTER, invitation};
    use crate::join::ticket::unix_seconds;
    use dunlin_host::data_dir::state_files::Owner;
    use std::fs;
    use std::path::Path;

    pub(crate) fn open(directory: &Path) -> UsedTickets {
        let directory = DataDir::open(directory).unwrap();
        directory.initialize(Owner { node: NodeId(1), cluster: CLUSTER }).unwrap();
        UsedTickets::open(&directory).unwrap()
    }

    #[test]
    fn named_invitation_is_bound_to_its_first_node_and_key_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let now = unix_seconds();
        let mut tickets = open(directory.path());
        tickets.redeem(&invitation(1), NodeId(9), "d", [1; 32], now).unwrap();
        let mut tickets = open(directory.path());
        tickets.redeem(&invitation(1), NodeId(9), "d", [1; 32], now).unwrap();
        let other_key = tickets.redeem(&invitation(1), NodeId(9), "d", [2; 32], now);
        assert!(matches!(other_key, Err(RedeemError::OtherKey(NodeId(9)))));
        let message = tickets.redeem(&invitation(1), NodeId(8), "e", [1; 32], now).unwrap_err().to_string();
        assert!(message.contains("already used by node \"d\" (0000000000000009)"), "{message}");
        tickets.redeem(&invitation(2), NodeId(8), "e", [2; 32], now).unwrap();
    }

    #[test]
    fn file_format_is_stable() {
        let text = concat!(
            r#"{"entries":[{"invitation":1,"admitted_at":900,"node":9,"name":"d","#,
            r#""key_hash":[2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2,2],"expires":1000}],"format":1,"#
        );
        let directory = tempfile::tempdir().unwrap();
        let mut tickets = open(directory.path());
        tickets.redeem(&Invitation { expires: 1000, ..invitation(1) }, NodeId(9), "d", [2; 32], 900).unwrap();
        assert!(fs::read_to_string(directory.path().join("invitations")).unwrap().starts_with(text));
        assert_eq!(open(directory.path()).entries, tickets.entries);
    }

    #[test]
    fn list_is_bounded_and_drops_long_expired_entries() {
        let directory = tempfile::tempdir().unwrap();
        let now = unix_seconds();
        let mut tickets = open(directory.path());
        let (node, key_hash) = (NodeId(1), [0; 32]);
        let entry = |invitation| Entry { invitation, admitted_at: now, node, name: "x".into(), key_hash, expires: now };
        tickets.entries = (0..MAX_ENTRIES as u64).map(entry).collect();
        let refused = tickets.redeem(&invitation(u64::MAX), NodeId(9), "d", [1; 32], now);
        assert!(matches!(refused, Err(RedeemError::Full)));
        let later = now + RETENTION_SECONDS + 1;
        tickets.redeem(&invitation(u64::MAX), NodeId(9), "d", [1; 32], later).unwrap();
        assert_eq!(tickets.entries.len(), 1);
    }

    #[test]
    fn ticket_stays_unused_if_saving_fails() {
        let directory = tempfile::tempdir().unwrap();
        let mut tickets = open(directory.path());
        drop(directory);
        let refused = tickets.redeem(&invitation(1), NodeId(9), "d", [1; 32], unix_seconds());
        assert!(matches!(refused, Err(RedeemError::Persist(_))) && tickets.entries.is_empty());
    }
}
