//! Chooses the compression of a record from the namespace of its key.

use super::authenticator::Authenticator;
use dunlin_model::base::Key;
use dunlin_store::{Compression, CompressionChoice, CompressionRules};
use std::sync::Arc;

/// Uses the compression of the key's namespace if it sets one, and otherwise the node's setting.
#[derive(Debug)]
pub struct NamespaceCompression {
    /// Provides the current namespaces.
    pub authenticator: Arc<Authenticator>,
    /// The `storage.compression` setting.
    pub settings: CompressionRules,
}

impl CompressionChoice for NamespaceCompression {
    fn of(&self, key: Option<&Key>) -> Compression {
        let rules = self.authenticator.rules();
        let namespace = key.and_then(|key| rules.namespaces.effective(key.as_bytes()));
        namespace.and_then(|namespace| namespace.compression).unwrap_or_else(|| self.settings.of(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::AnonymousAccess;
    use dunlin_model::base::{NodeId, WallTime};
    use dunlin_model::policy::Policies;

    #[test]
    fn namespace_compression_overrides_the_node_setting() {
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
        assert_eq!(of("logs/old/a"), Compression::None, "only the longest matching prefix applies");
        assert_eq!(compression.of(None), Compression::None);
    }
}
