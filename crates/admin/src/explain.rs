//! Every effective setting of a topic, and where each comes from.

use crate::deps::AdminDeps;
use danube_catalog::settings::{SettingExplanation, UnsubscribedOutcome, explain};
use danube_core::{Fault, TopicName};
use danube_wire::proto::control;

pub(super) async fn call(
    deps: &AdminDeps,
    request: control::ExplainTopicRequest,
) -> Result<control::ExplainTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let view = deps.catalog.view();
    let partitions = deps.catalog.partitions(&name)?;
    let first = partitions.first().and_then(|first| Some((first, view.topic(first)?)));
    let (first, topic) =
        first.ok_or_else(|| Fault::not_found(format!("topic `{name}` was deleted")))?;
    let explanation = explain(&view, first, topic, deps.catalog.defaults());
    // A cluster that has shrunk cannot give the guarantee that the settings describe.
    let warning =
        view.replication_warning(first, topic).filter(|_| view.is_replicated(first, topic));
    let caveat = warning.map(|warning| format!("; but the topic is {warning}")).unwrap_or_default();
    Ok(control::ExplainTopicResponse {
        name: first.to_string(),
        partitions: if *first == name {
            0
        } else {
            u32::try_from(partitions.len()).unwrap_or(u32::MAX)
        },
        settings: explanation.settings.into_iter().map(setting).collect(),
        publish: explanation.publish + &caveat,
        ack: explanation.ack + &caveat,
        unheard: UnsubscribedOutcome::of(&view, first, topic)
            .map(|outcome| outcome.describe(&name)),
        awaited: topic.pending_policies.iter().map(|(name, _)| name.to_string()).collect(),
        failures: explanation
            .failures
            .into_iter()
            .map(|(name, text)| (name.to_string(), text))
            .collect(),
    })
}

pub(super) fn setting(explanation: SettingExplanation) -> control::ExplainedSetting {
    control::ExplainedSetting {
        subscription: explanation.subscription.map(|name| name.to_string()),
        name: explanation.name.to_owned(),
        value: explanation.value,
        unit: explanation.unit.to_owned(),
        origin: explanation.origin.as_str().to_owned(),
    }
}
