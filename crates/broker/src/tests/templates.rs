//! Test helper that sets a template whose topics expire.

use crate::parts::Parts;
use danube_catalog as catalog;

impl Parts {
    /// Sets a template that creates reliable topics matching `pattern` on first use. They expire
    /// after `after_ms` of idle time.
    pub(crate) async fn expire_all(&self, pattern: &str, after_ms: u64) {
        let template = catalog::Template {
            intent: None,
            delivery: danube_core::Delivery::Reliable,
            schema: None,
            overrides: catalog::TopicOverrides::default(),
            expires_after_idle_ms: Some(after_ms),
        };
        let pattern = danube_core::TopicPattern::parse(pattern).expect("well formed");
        let set = danube_catalog::change::SetTemplate { pattern, template };
        self.catalog.commit(set).await.expect("committed");
    }
}
