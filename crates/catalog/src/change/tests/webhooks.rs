//! Test cases and samples for webhooks.

use super::*;

const T: &str = "/default/t";
const URL: &str = "https://hooks.example/in?token=hidden";

fn update(url: Option<&str>, secret: Option<&str>) -> SetWebhook {
    let [url, secret] = [url, secret].map(|text| text.map(|text| text.to_owned().into()));
    let set = Some(WebhookUpdate { url, secret, creator: None });
    SetWebhook { topic: topic(T), subscription: subscription("s"), create: None, set }
}

fn new_webhook() -> SetWebhook {
    let create = NewSubscription { kind: SubscriptionType::Shared, starts: Default::default() };
    SetWebhook { create: Some(create), ..update(Some(URL), Some("hidden")) }
}

fn removal() -> Change {
    SetWebhook { set: None, ..update(None, None) }.into()
}

fn pushing() -> Vec<Change> {
    vec![queue(T).into(), new_webhook().into()]
}

pub(super) fn rows() -> Vec<Row> {
    let partition = SetWebhook { topic: topic("/default/t-part-0"), ..new_webhook() };
    let volatile = CreateTopic { delivery: Delivery::NonReliable, ..create(T) };
    vec![
        ("created", vec![queue(T).into()], new_webhook().into()),
        ("changed", pushing(), update(None, Some("next")).into()),
        ("removed", pushing(), removal()),
        ("exists: already_exists", pushing(), new_webhook().into()),
        ("unknown subscription: not_found", vec![queue(T).into()], removal()),
        (
            "no secret: invalid",
            [pushing(), vec![removal()]].concat(),
            update(Some(URL), None).into(),
        ),
        ("one partition: invalid", vec![], partition.into()),
        ("not reliable: precondition", vec![volatile.into()], new_webhook().into()),
    ]
}

pub(super) fn samples() -> [Change; 2] {
    [new_webhook().into(), removal()]
}

#[test]
fn a_snapshot_keeps_the_secrets_and_nothing_shows_them() {
    let catalog = after(pushing());
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog.clone()));
    let documents = serde_json::to_string(&catalog.documents("/")).expect("JSON");
    assert!(documents.contains("https://hooks.example/in?<redacted>"), "{documents}");
    for text in [documents, format!("{catalog:?}"), format!("{:?}", new_webhook())] {
        assert!(!text.contains("hidden"), "{text}");
    }
}

#[test]
fn a_partition_that_a_producer_creates_gets_the_webhook() {
    let partition =
        |name| Change::from(CreateTopic { delivery: Delivery::Reliable, ..implicit(name) });
    let added = "/default/t-part-1";
    let catalog =
        after(vec![partition("/default/t-part-0"), new_webhook().into(), partition(added)]);
    let webhook = catalog.webhook(&topic(added), &subscription("s"));
    assert_eq!(webhook.map(|webhook| webhook.url.expose()), Some(URL));
}
