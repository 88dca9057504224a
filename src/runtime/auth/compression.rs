//! How records are compressed.

use super::authenticator::Authenticator;
use crate::base::Key;
use crate::store::{Compression, CompressionChoice, CompressionRules};
use std::sync::Arc;

/// As the namespace of a key says, and where that says nothing as the node's settings do.
#[derive(Debug)]
pub struct NamespaceCompression {
    /// Knows the namespaces.
    pub authenticator: Arc<Authenticator>,
    /// `storage.compression`
    pub settings: CompressionRules,
}

impl CompressionChoice for NamespaceCompression {
    fn of(&self, key: Option<&Key>) -> Compression {
        let rules = self.authenticator.rules();
        let namespace = key.and_then(|key| rules.namespaces.longest_match(key.as_bytes()));
        namespace.and_then(|namespace| namespace.compression).unwrap_or_else(|| self.settings.of(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{NodeId, WallTime};
    use crate::policy::Policies;
    use crate::runtime::auth::AnonymousAccess;

    #[test]
    fn a_namespace_goes_before_the_settings_and_holds_from_then_on() {
        let mut policies = Policies::default();
        let authenticator = Arc::new(Authenticator::new(&policies, AnonymousAccess::Allowed, None));
        let settings = CompressionRules::new([(b"logs/raw/".to_vec(), Compression::Lz4)]);
        let compression = NamespaceCompression { authenticator: Arc::clone(&authenticator), settings };
        let of = |key: &'static str| compression.of(Some(&Key::new(key).unwrap()));
        assert_eq!(["logs/a", "logs/raw/a"].map(of), [Compression::None, Compression::Lz4]);
        for (prefix, members) in [("logs/", r#"{"compression":"zstd"}"#), ("logs/old/", r#"{"w":"1"}"#)] {
            let name = format!("namespace/{prefix}");
            policies.write(WallTime(1), NodeId(1), &name, Some(members.into())).unwrap();
        }
        authenticator.publish(&policies);
        assert_eq!(["logs/a", "logs/raw/a"].map(of), [Compression::Zstd; 2]);
        assert_eq!(of("logs/old/a"), Compression::None, "the longest prefix counts alone");
        assert_eq!(compression.of(None), Compression::None);
    }
}
