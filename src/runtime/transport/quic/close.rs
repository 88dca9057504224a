//! The reasons for closing a connection that are sent to the peer.

use quinn::{Connection, ConnectionError, VarInt};

/// An application close reason. Its discriminant is the QUIC error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Close {
    /// The node is shutting down.
    Stopping = 0,
    /// The certificate does not belong to another node of this cluster, or a connection limit was reached.
    Refused = 1,
    /// The peer sent malformed data.
    Malformed = 2,
    /// A newer connection from the same peer replaced this one.
    Replaced = 3,
    /// The dialing side is reconnecting, because the peer moved or restarted.
    Redialling = 4,
    /// The connection is no longer in use.
    Idle = 5,
    /// The peer was removed from the cluster.
    Revoked = 6,
    /// The peer's key is unknown, and its certificate is from a CA that has been replaced.
    ReplacedAuthority = 9,
    /// Another process with the peer's identity is connected.
    Duplicate = 7,
    /// The dialing side has the identity of the accepting side.
    OwnIdentity = 8,
    /// The two nodes have no cluster version in common.
    Incompatible = 10,
}

impl Close {
    /// Returns the QUIC error code. Codes are part of the wire protocol and must not be reassigned.
    pub(crate) fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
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
