//! The secrets that sign and verify context tokens and scoped tokens.

use arc_swap::{ArcSwap, Guard};
use dunlin_model::causal::TokenSecret;
use std::sync::Arc;

/// The cluster's current token secret and, during a rotation, the previous ones. Clones share their state.
#[derive(Debug, Clone)]
pub struct TokenSecrets {
    configured: (TokenSecret, Option<TokenSecret>),
    signing: Arc<ArcSwap<TokenSecret>>,
    unsalted_signing: Arc<ArcSwap<TokenSecret>>,
    accepted: Arc<ArcSwap<Vec<TokenSecret>>>,
}

impl TokenSecrets {
    /// Signs new tokens with `signing`, and also accepts tokens signed with `previous`.
    pub fn new(signing: TokenSecret, previous: Option<TokenSecret>) -> TokenSecrets {
        let configured = (signing.clone(), previous);
        let secrets = TokenSecrets {
            configured,
            unsalted_signing: Arc::new(ArcSwap::from_pointee(signing.clone())),
            signing: Arc::new(ArcSwap::from_pointee(signing)),
            accepted: Arc::default(),
        };
        secrets.set_salts(0, None, &[None]);
        secrets
    }

    /// Switches to the secrets that derive from the configured ones and these salts. `None` leaves a secret unchanged.
    /// `position` selects the configured secret that signs: 0 for the current one, and 1 for the previous one.
    pub fn set_salts(&self, position: usize, signing: Option<&str>, accepted: &[Option<&str>]) {
        let derive = |secret: &TokenSecret, salt: Option<&str>| salt.map_or(secret.clone(), |salt| secret.salted(salt));
        let (current, previous) = &self.configured;
        let all = self.unsalted().flat_map(|secret| accepted.iter().map(move |salt| derive(secret, *salt)));
        self.accepted.store(Arc::new(all.collect()));
        let signer = match previous {
            Some(previous) if position == 1 => previous,
            _ => current,
        };
        self.signing.store(Arc::new(derive(signer, signing)));
        self.unsalted_signing.store(Arc::new(signer.clone()));
    }

    /// Returns the configured secret that all nodes accept. Scoped tokens use it with their own salt, because a rotation
    /// must end them at once.
    pub(crate) fn unsalted_signing(&self) -> Arc<TokenSecret> {
        self.unsalted_signing.load_full()
    }

    /// Returns all configured secrets.
    pub(crate) fn unsalted(&self) -> impl Iterator<Item = &TokenSecret> {
        let (current, previous) = &self.configured;
        std::iter::once(current).chain(previous)
    }

    /// Returns the secret that signs new tokens.
    pub fn signing(&self) -> TokenSecret {
        TokenSecret::clone(&self.signing.load())
    }

    /// Returns the secrets that tokens are verified against.
    pub fn accepted(&self) -> Guard<Arc<Vec<TokenSecret>>> {
        self.accepted.load()
    }
}
