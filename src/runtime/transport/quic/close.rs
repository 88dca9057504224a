//! The reasons for closing a connection that are sent to the peer.

use quinn::{Connection, ConnectionError, VarInt};

/// An application close reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Close {
    /// The node is shutting down.
    Stopping,
    /// The certificate does not belong to another node of this cluster, or a connection limit was reached.
    Refused,
    /// The peer sent malformed data.
    Malformed,
    /// A newer connection from the same peer replaced this one.
    Replaced,
    /// The dialing side is reconnecting, because the peer moved or restarted.
    Redialling,
    /// The connection is no longer in use.
    Idle,
    /// The peer was removed from the cluster.
    Revoked,
    /// The peer's key is unknown, and its certificate is from a CA that has been replaced.
    ReplacedAuthority,
    /// Another process with the peer's identity is connected.
    Duplicate,
    /// The dialing side has the identity of the accepting side.
    OwnIdentity,
    /// The two nodes have no cluster version in common.
    Incompatible,
}

impl Close {
    /// Returns the QUIC error code. Codes are part of the wire protocol and must not be reassigned.
    pub(crate) fn code(self) -> VarInt {
        VarInt::from_u32(match self {
            Close::Stopping => 0,
            Close::Refused => 1,
            Close::Malformed => 2,
            Close::Replaced => 3,
            Close::Redialling => 4,
            Close::Idle => 5,
            Close::Revoked => 6,
            Close::Duplicate => 7,
            Close::OwnIdentity => 8,
            Close::ReplacedAuthority => 9,
            Close::Incompatible => 10,
        })
    }

    /// Returns the human-readable reason phrase.
    pub(crate) fn reason(self) -> &'static [u8] {
        match self {
            Close::Stopping => b"stopping",
            Close::Refused => b"refused",
            Close::Malformed => b"malformed",
            Close::Replaced => b"replaced",
            Close::Redialling => b"redialling",
            Close::Idle => b"idle",
            Close::Revoked => b"revoked",
            Close::ReplacedAuthority => b"replaced authority",
            Close::Duplicate => b"duplicate",
            Close::OwnIdentity => b"own identity",
            Close::Incompatible => b"incompatible version",
        }
    }

    /// Returns whether the peer closed a connection with this reason.
    pub(crate) fn is_cause_of(self, error: &ConnectionError) -> bool {
        matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == self.code())
    }

    /// Closes `connection` with this reason.
    pub fn close(self, connection: &Connection) {
        connection.close(self.code(), self.reason());
    }
}
