//! Authorizes a request that could not be parsed, so that only a caller with the permission learns
//! what is wrong with it, and a denial is audited.

use super::Operation;
use danube_broker_access::guard::{AuthResource, AuthorizableRequest, resource_of_receipt};
use danube_catalog::Catalog;
use danube_core::{Fault, TopicName};

/// A request that could not be parsed.
pub struct Malformed {
    pub operation: Operation,
    /// The request's topic as the caller wrote it, or the first receipt of a settlement.
    pub target: String,
    pub fault: Fault,
}

impl AuthorizableRequest for Malformed {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        let resource = if self.operation == Operation::Settle {
            self.target.parse().map(|receipt| resource_of_receipt(view, receipt))
        } else {
            TopicName::parse(&self.target).map(AuthResource::Topic)
        };
        resource.map_err(|_| self.fault.clone())
    }
}
