//! Messages of the join protocol. A connection carries one request and one response, each on its own stream.

use super::ticket::Invitation;
use dunlin_model::base::{NodeId, VersionRange};
use dunlin_model::policy::Policies;
use dunlin_store::Durability;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::time::Duration;

/// The format version, which is the first byte of each message. Other versions are rejected.
const FORMAT: u8 = 2;

/// Maximum request size. A real request is below 1 KiB.
pub(super) const MAX_REQUEST_BYTES: usize = 8 << 10;

/// Maximum response size. The largest layout (65,536 partitions, 512 nodes) takes 6 MiB, and policies take at most 5
/// MiB.
pub const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// Timeout for a whole request on either side. It covers a few round trips and a write to the issuer's disk.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Text from the other side is truncated to this length before it is displayed.
const MAX_REFUSAL_CHARACTERS: usize = 1000;

/// A request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The invitation from the ticket.
    pub invitation: Invitation,
    /// The ticket's secret.
    pub secret: [u8; 32],
    /// The random id that the joining node has generated.
    pub node: NodeId,
    /// The joining node's name, or empty to let the issuer choose one.
    pub name: String,
    /// A PKCS #10 request in DER, which proves that the node has the private key.
    pub signing_request: ByteBuf,
    /// The cluster versions that the joining node's binary supports.
    pub cluster_versions: VersionRange,
}

/// The issuer's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The node is admitted.
    #[serde(rename = "a")]
    Admitted(Box<Admission>),
    /// The request is refused permanently.
    #[serde(rename = "r")]
    Refused(String),
    /// The request failed temporarily and may be retried.
    #[serde(rename = "l")]
    Later(String),
}

/// The credentials and cluster state that a new node starts with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The node's name.
    pub name: String,
    /// The CA's private key (PEM), if the issuer shares it.
    pub authority_key: Option<String>,
    /// The node's certificate (PEM).
    pub certificate: String,
    /// The CA certificates (PEM). There are two during a CA rotation.
    pub authorities: String,
    /// The secrets that sign context tokens, in the order of `cluster.secret_file`.
    pub token_secrets: Vec<ByteBuf>,
    /// The current layout as JSON.
    pub layout: String,
    /// Membership addresses of reachable nodes.
    pub seeds: Vec<String>,
    /// The cluster's policies, including users and tokens.
    pub policies: Arc<Policies>,
    /// The issuer's storage mode. The new node adopts in-memory mode.
    pub durability: Durability,
}

impl JoinResponse {
    /// Truncates untrusted text and removes control characters, so that it is safe to print.
    pub fn sanitize(text: &str) -> String {
        text.chars().filter(|character| !character.is_control()).take(MAX_REFUSAL_CHARACTERS).collect()
    }
}

/// Encodes a message as the format byte followed by MessagePack.
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend(rmp_serde::to_vec(message).expect("serializing to a Vec cannot fail"));
    bytes
}

/// Decodes a message. Returns `None` if it is malformed or has another format version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (&FORMAT, body) = bytes.split_first()? else { return None };
    rmp_serde::from_slice(body).ok()
}

/// The reason that a request and its response could not be exchanged.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The connection has failed.
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    /// The message could not be received.
    #[error(transparent)]
    Read(#[from] quinn::ReadToEndError),
    /// The message could not be sent.
    #[error(transparent)]
    Write(#[from] quinn::WriteError),
    /// The task that handled the request has failed.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// This message cannot be decoded.
    #[error("malformed {0}")]
    Malformed(&'static str),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::ticket::tests::invitation;
    use dunlin_model::base::ClusterVersion;
    use proptest::prelude::*;

    fn request() -> JoinRequest {
        let signing_request = ByteBuf::from(vec![1; 400]);
        JoinRequest {
            invitation: invitation(1),
            secret: [7; 32],
            node: NodeId(9),
            name: "d".into(),
            signing_request,
            cluster_versions: VersionRange::SUPPORTED,
        }
    }

    #[test]
    fn messages_round_trip_and_requests_are_small() {
        let bytes = encode(&request());
        assert!(bytes.len() < MAX_REQUEST_BYTES / 2);
        assert_eq!(decode::<JoinRequest>(&bytes), Some(request()));
        let refusal = JoinResponse::Refused("no".into());
        assert_eq!(decode::<JoinResponse>(&encode(&refusal)), Some(refusal));
        assert_eq!(JoinResponse::sanitize("a\u{1b}[2Jb\n"), "a[2Jb");
    }

    /// A binary of any version must be able to ask, and to read the refusal.
    #[test]
    fn encodings_are_unchanged() {
        let cluster_versions = VersionRange { oldest: ClusterVersion(3), newest: ClusterVersion(4) };
        let bytes = encode(&JoinRequest { signing_request: ByteBuf::from([1]), cluster_versions, ..request() });
        assert!(
            bytes.starts_with(b"\x02\x96") && bytes.ends_with(b"\x07\x09\xa1d\xc4\x01\x01\x92\x03\x04"),
            "{bytes:x?}"
        );
        assert_eq!(encode(&JoinResponse::Refused("no".into())), b"\x02\x81\xa1r\xa2no");
        let admitted = b"\x02\x81\xa1a\x99\xa1n\xc0\xa1c\xa1a\x91\xc4\x01t\xa1l\x91\xa1s\x92\x00\x80\xa5Fsync";
        assert_eq!(encode(&decode::<JoinResponse>(admitted).unwrap()), admitted);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(
            garbage in proptest::collection::vec(any::<u8>(), 0..1200),
            changes in proptest::collection::vec((any::<usize>(), any::<u8>()), 0..8),
        ) {
            let _ = (decode::<JoinRequest>(&garbage), decode::<JoinResponse>(&garbage));
            let mut bytes = encode(&request());
            for (index, byte) in changes {
                let index = index % bytes.len();
                bytes[index] = byte;
            }
            let _ = decode::<JoinRequest>(&bytes);
        }
    }
}
