//! The secrets that sign and verify context tokens.

use dunlin_model::causal::TokenSecret;

/// The cluster's current token secret and, during a rotation, the previous one.
#[derive(Debug, Clone)]
pub struct TokenSecrets {
    signing: TokenSecret,
    accepted: Vec<TokenSecret>,
}

impl TokenSecrets {
    /// Signs new tokens with `signing`, and also accepts tokens signed with `previous`.
    pub fn new(signing: TokenSecret, previous: Option<TokenSecret>) -> TokenSecrets {
        let accepted = std::iter::once(signing.clone()).chain(previous).collect();
        TokenSecrets { signing, accepted }
    }

    /// Returns the secret that signs new tokens.
    pub fn signing(&self) -> &TokenSecret {
        &self.signing
    }

    /// Returns the secrets that tokens are verified against.
    pub fn accepted(&self) -> &[TokenSecret] {
        &self.accepted
    }
}
