//! Counts each live-updating console page against its user's share of the broker's limit.

use danube_broker::{Holder, Pool};
use danube_catalog::security::Principal;
use danube_console::ViewerLimit;

#[derive(Debug)]
pub struct Viewers(pub Pool);

impl ViewerLimit for Viewers {
    fn admit(&self, principal: Option<&str>) -> Result<Box<dyn Send + Sync>, String> {
        let principal =
            principal.map(Principal::parse).transpose().map_err(|fault| fault.message)?;
        let holder = principal.map_or(Holder::Operator, Holder::Principal);
        let permit = self.0.account(&holder).try_take(1).map_err(|fault| fault.message)?;
        Ok(Box::new(permit))
    }
}
