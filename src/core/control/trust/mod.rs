//! Decides which peers a node admits, and when it revokes nodes, becomes an issuer and rotates the CA. See
//! docs/internals/wire-protocol.md.
//!
//! ```text
//!  published policies ---> +-------------+ ----> rules to enforce
//!  layouts, peers -------> |  PeerTrust  | ----> policy changes
//!  own credentials ------> +-------------+ ----> generate a CA
//! ```
//!
//! Keys and certificates are opaque here. The driver performs all cryptography, through [`PeerCertificate`].

mod certificate;
mod members;
mod peer_trust;
mod revocations;

pub use certificate::{AuthorityOrigin, PeerCertificate, Rejection};
pub use members::{CertificateRisk, Members, TrustError};
pub use peer_trust::{Credentials, PeerTrust, TrustEffect, TrustInput};
pub use revocations::REVOCATION_DELAY;
