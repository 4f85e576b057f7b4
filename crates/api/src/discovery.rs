//! What lookups and streams tell native clients about the cluster: its brokers and topic owners.

use danube_broker_cluster::gateway::{Gateway, TopicRoute};
use danube_broker_node::{Availability, CatalogClient};
use danube_catalog::Catalog;
use danube_core::{Fault, TopicName};
use danube_wire::peer::{ALONE, BROKERS, LISTED_BROKERS_MAX};
use tonic::metadata::{MetadataMap, MetadataValue};

/// The gRPC path that a native client calls on the owner, used to resolve the topic's route.
const SESSION_PATH: &str = "/danube.stream.v1.Stream/Session";

/// Returns the URLs of the owner of `topic` and of its proxy, or `None` if it is this broker.
///
/// # Errors
/// `Retry` if no broker is known to serve the topic now.
pub(crate) fn remote_owner(
    gateway: &Gateway,
    availability: &Availability,
    view: &Catalog,
    topic: &TopicName,
) -> Result<Option<(String, Option<String>)>, Fault> {
    match TopicRoute::resolve(gateway, view, topic, SESSION_PATH) {
        TopicRoute::Local => Ok(None),
        TopicRoute::Remote(owner, url) => {
            // A broker that may have been declared dead may have a stale catalog; make the client
            // retry elsewhere.
            availability.why_presumed_dead().map_or(Ok(()), |why| Err(Fault::retry(why)))?;
            Ok(Some((url, view.broker(owner).and_then(|owner| owner.at.proxy.clone()))))
        }
        TopicRoute::Unavailable(why) => {
            Err(Fault::retry(format!("topic `{topic}` is not served: {why}")))
        }
    }
}

/// Adds the cluster's broker URLs to response metadata, so that a native client can fail over to
/// another broker. A standalone broker sets the `x-danube-alone` header instead.
pub(crate) fn describe_cluster(catalog: &CatalogClient, metadata: &mut MetadataMap) {
    let view = catalog.view();
    let brokers = view.brokers().take(LISTED_BROKERS_MAX);
    let urls: Vec<&str> = brokers.map(|(_, broker)| broker.at.connect_url()).collect();
    if let (false, Ok(urls)) = (urls.is_empty(), urls.join(",").parse()) {
        metadata.insert(BROKERS, urls);
    } else if !catalog.in_cluster() {
        metadata.insert(ALONE, MetadataValue::from_static("1"));
    }
}
