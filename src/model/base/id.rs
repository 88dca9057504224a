//! Node and cluster ids.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use utoipa::ToSchema;

/// A node id: 64 random bits, generated with the node's data directory or its cluster. Displayed as 16 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
pub struct NodeId(pub u64);

/// A cluster id: 128 random bits. Nodes reject peers with a different one. Displayed as 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
pub struct ClusterId(pub u128);

/// The text is not a valid node or cluster id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid id {text:?}: expected {digits} hexadecimal digits")]
pub struct IdError {
    text: String,
    digits: usize,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{self}")
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster-{self}")
    }
}

impl FromStr for NodeId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        exact_hex(text, 16).map(|id| NodeId(id as u64))
    }
}

impl FromStr for ClusterId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        exact_hex(text, 32).map(ClusterId)
    }
}

fn exact_hex(text: &str, digits: usize) -> Result<u128, IdError> {
    match u128::from_str_radix(text, 16) {
        Ok(id) if text.len() == digits && !text.starts_with('+') => Ok(id),
        _ => Err(IdError { text: text.into(), digits }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_through_text() {
        assert_eq!(NodeId(0xab).to_string().parse(), Ok(NodeId(0xab)));
        assert_eq!(ClusterId(7).to_string().parse(), Ok(ClusterId(7)));
    }

    #[test]
    fn sign_or_wrong_length_is_rejected() {
        assert!("+000000000000001".parse::<NodeId>().is_err());
        assert!("1".parse::<NodeId>().is_err());
    }
}
