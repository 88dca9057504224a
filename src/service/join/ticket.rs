//! Join tickets: one line of text that an operator copies from a cluster to a new node.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_host::tls::certificates::{Authority, CertificateError};
use dunlin_model::base::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The format version, which is the first byte of a ticket.
const FORMAT: u8 = 1;

/// The checksum only detects truncation and typos. The secret authenticates the ticket.
const CHECKSUM_BYTES: usize = 4;

/// Longer input is rejected. A ticket has about 400 characters.
const MAX_TICKET_CHARACTERS: usize = 4096;

/// Key derivation context for ticket secrets.
const SECRET_CONTEXT: &str = "dunlin 1 secret of an authority's invitations";

/// Permission to join a cluster before an expiry time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// A random id for this invitation.
    pub number: u64,
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The only node that can redeem the invitation. This keeps the names that it admits unique without consensus.
    pub issuer: NodeId,
    /// The name of the one node that may join, or empty to admit any number of nodes.
    pub name: String,
    /// The joining node's zone, unless its settings specify one.
    pub zone: String,
    /// Expiry time in Unix seconds.
    pub expires: u64,
}

/// An invitation, plus everything a new node needs to reach and authenticate the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The invitation that the ticket grants.
    pub invitation: Invitation,
    /// Random, or for a ticket that no node has stored, a MAC of the invitation under a key derived from the CA key.
    secret: [u8; 32],
    /// Fingerprint of the cluster's CA, or hash of the issuer's public key.
    pub authority: [u8; 32],
    /// The issuer's peer address, as `host:port`.
    pub issuer_address: String,
    /// Membership addresses of some nodes.
    pub seeds: Vec<String>,
}

/// The reason that a ticket is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The text does not look like a ticket.
    #[error("this is not a ticket; create one with `dunlin cluster invite`")]
    NoTicket,
    /// The ticket has an unsupported format version.
    #[error(
        "this ticket has format {0}, but this version supports format {FORMAT}; create it with the version that the \
     nodes run"
    )]
    OtherFormat(u8),
    /// The ticket is truncated or modified.
    #[error("this ticket is truncated or modified; copy the whole line that `dunlin cluster invite` printed")]
    Corrupt,
    /// The ticket expired this many seconds ago.
    #[error(
        "this ticket expired {0} s ago according to this machine's clock; get a new one with `dunlin cluster \
         invite`, or correct the clock"
    )]
    Expired(u64),
}

impl Invitation {
    /// Returns whether the invitation has expired at Unix time `now`.
    pub(super) fn is_expired(&self, now: u64) -> bool {
        now > self.expires
    }

    /// Computes the MAC that authenticates this invitation.
    pub(super) fn secret(&self, authority: &Authority) -> [u8; 32] {
        self.hash(&authority.derived_secret(SECRET_CONTEXT)).into()
    }

    /// Returns the keyed hash of this invitation.
    pub(super) fn hash(&self, key: &[u8; 32]) -> blake3::Hash {
        blake3::keyed_hash(key, &rmp_serde::to_vec(self).expect("serializing to a Vec cannot fail"))
    }

    /// Returns the id under which the ticket is stored.
    pub(super) fn id(&self) -> String {
        format!("{:016x}", self.number)
    }
}

impl Ticket {
    /// Creates a ticket for `invitation`, authenticated with the CA's key.
    pub fn new(
        authority: &Authority,
        invitation: Invitation,
        issuer_address: String,
        seeds: Vec<String>,
    ) -> Result<Self, CertificateError> {
        let secret = invitation.secret(authority);
        let fingerprint = authority.fingerprint()?;
        Ok(Self { invitation, secret, authority: fingerprint, issuer_address, seeds })
    }

    /// Makes the ticket independent of the CA: it gets a random secret, and pins `issuer_key` if that is given.
    pub(super) fn for_storing(self, issuer_key: Option<blake3::Hash>) -> Self {
        Self { secret: rand::random(), authority: issuer_key.map_or(self.authority, Into::into), ..self }
    }

    /// Parses a ticket, ignoring surrounding whitespace. Does not check expiry.
    pub fn parse(text: &str) -> Result<Self, TicketError> {
        let text = text.trim();
        if text.is_empty() || text.len() > MAX_TICKET_CHARACTERS {
            return Err(TicketError::NoTicket);
        }
        let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !text.bytes().all(is_digit) {
            return Err(TicketError::NoTicket);
        }
        // A truncated ticket may end in the middle of a Base64 group.
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| TicketError::Corrupt)?;
        match bytes.first() {
            Some(&FORMAT) => {}
            Some(other) => return Err(TicketError::OtherFormat(*other)),
            None => return Err(TicketError::NoTicket),
        }
        let (content, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TicketError::Corrupt)?;
        if checksum(content) != *sum {
            return Err(TicketError::Corrupt);
        }
        rmp_serde::from_slice(content.get(1..).unwrap_or_default()).map_err(|_| TicketError::Corrupt)
    }

    /// Fails if the ticket has expired according to the local clock.
    pub fn check_expiry(&self) -> Result<(), TicketError> {
        let now = unix_seconds();
        match self.invitation.is_expired(now) {
            true => Err(TicketError::Expired(now.saturating_sub(self.invitation.expires))),
            false => Ok(()),
        }
    }

    /// Returns the secret that a join request presents.
    pub fn secret(&self) -> [u8; 32] {
        self.secret
    }
}

/// Formats the ticket as URL-safe Base64, including its secret.
impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![FORMAT];
        bytes.extend(rmp_serde::to_vec(self).map_err(|_| fmt::Error)?);
        bytes.extend(checksum(&bytes));
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// Omits the secret, so that the output is safe to log.
impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { invitation, issuer_address, seeds, .. } = self;
        f.debug_struct("Ticket")
            .field("invitation", invitation)
            .field("issuer_address", issuer_address)
            .field("seeds", seeds)
            .finish_non_exhaustive()
    }
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = *blake3::hash(content).as_bytes();
    hash.first_chunk().copied().unwrap_or_default()
}

/// Returns the current time in Unix seconds.
pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(in crate::join) const CLUSTER: ClusterId = ClusterId(0xc1);

    pub(in crate::join) fn invitation(number: u64) -> Invitation {
        let expires = unix_seconds() + 600;
        Invitation { number, cluster: CLUSTER, issuer: NodeId(7), name: "d".into(), zone: "east".into(), expires }
    }

    fn ticket() -> Ticket {
        let authority = Authority::generate(CLUSTER).unwrap();
        Ticket::new(&authority, invitation(1), "db1:7400".into(), vec!["db1:7401".into()]).unwrap()
    }

    #[test]
    fn ticket_round_trips_and_ignores_surrounding_whitespace() {
        let ticket = ticket();
        assert_eq!(Ticket::parse(&format!(" {ticket}\n")), Ok(ticket));
    }

    #[test]
    fn encoding_and_hash_are_stable() {
        let text = "AZWWAcQQAAAAAAAAAAAAAAAAAAAAwQehZKRlYXN0zQPo3AAgAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAg\
                    LcACADAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDA6hkYjE6NzQwMJGoZGIxOjc0MDErD5MR";
        let invitation = Invitation { expires: 1000, ..invitation(1) };
        let hash = invitation.hash(&blake3::derive_key(SECRET_CONTEXT, b"key"));
        assert_eq!(hash.to_string(), "0828065c38b099db91524ed91adef4843edb9c7c19a96abe0b65c629242c7756");
        let issuer_address = "db1:7400".into();
        let seeds = vec!["db1:7401".into()];
        let ticket = Ticket { invitation, secret: [2; 32], authority: [3; 32], issuer_address, seeds };
        assert_eq!(ticket.to_string(), text);
        assert_eq!(Ticket::parse(text), Ok(ticket));
    }

    #[test]
    fn invalid_tickets_give_specific_errors() {
        let ticket = ticket();
        let line = ticket.to_string();
        for text in ["", "hello, world", "serve --join", &"A".repeat(MAX_TICKET_CHARACTERS + 1)] {
            assert_eq!(Ticket::parse(text), Err(TicketError::NoTicket), "{text}");
        }
        for cut in 3..line.len() {
            assert_eq!(Ticket::parse(&line[..cut]), Err(TicketError::Corrupt), "{cut}");
        }
        let mut bytes = URL_SAFE_NO_PAD.decode(&line).unwrap();
        bytes[0] = 2;
        assert_eq!(Ticket::parse(&URL_SAFE_NO_PAD.encode(bytes)), Err(TicketError::OtherFormat(2)));
        let late = Ticket { invitation: Invitation { expires: 1, ..invitation(1) }, ..ticket };
        assert!(matches!(late.check_expiry(), Err(TicketError::Expired(_))));
    }

    #[test]
    fn debug_output_omits_the_secret() {
        let ticket = ticket();
        let shown = format!("{ticket:?}");
        assert!(
            shown.contains("db1:7401") && !shown.contains("secret") && !shown.contains(&format!("{:?}", ticket.secret))
        );
    }

    #[test]
    fn secret_depends_on_the_invitation_and_the_authority() {
        let one = Authority::generate(CLUSTER).unwrap();
        let two = Authority::generate(CLUSTER).unwrap();
        let secret = invitation(1).secret(&one);
        let again = Authority::from_pem(CLUSTER, one.certificate_pem(), &one.key_pem()).unwrap();
        assert_eq!(invitation(1).secret(&again), secret);
        assert_ne!(invitation(1).secret(&two), secret);
        assert_ne!(invitation(2).secret(&one), secret);
        assert_ne!(Invitation { name: "e".into(), ..invitation(1) }.secret(&one), secret);
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "\\PC{0,200}", bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Ticket::parse(&text);
            let mut framed = vec![FORMAT];
            framed.extend(&bytes);
            framed.extend(checksum(&framed));
            prop_assert!(Ticket::parse(&URL_SAFE_NO_PAD.encode(framed)).is_err());
        }
    }
}
