//! Enforcement of limits and quotas on a tenant who administers a namespace, and maximum durations.

use super::tenants::{assert_denied, dead_letter_of};
use super::*;
use danube_catalog::settings::Limit;
use danube_catalog::time_limits::DURATION_MS_MAX;
use danube_core::task::attribute;
use danube_wire::proto::danube_admin::namespace_admin_client::NamespaceAdminClient;
use danube_wire::proto::queue::{PublishRequest, queues_client::QueuesClient};
use danube_wire::proto::task::{self, tasks_client::TasksClient};

const QUEUE: &str = "/a/plain";

impl Fixture {
    /// Sets the publish rate of the namespace `a`, or unsets it.
    async fn set_rate(&self, who: &str, rate: Option<u32>) -> Result<(), Status> {
        let name = Limit::MaxPublishRate.as_str().to_owned();
        let request = control::SetNamespacePoliciesRequest {
            namespace: "a".into(),
            set: rate.map(|rate| (name.clone(), rate)).into_iter().collect(),
            clear: rate.is_none().then_some(name).into_iter().collect(),
        };
        self.control().set_namespace_policies(self.request(who, request)).await.map(drop)
    }

    async fn set_limit(&self, who: &str, limit: Limit, value: u32) -> Result<(), Status> {
        let request = control::ConfigureTopicRequest {
            topic: QUEUE.into(),
            limits: [(limit.as_str().to_owned(), value)].into(),
            ..Default::default()
        };
        self.control().configure_topic(self.request(who, request)).await.map(drop)
    }

    fn rate(&self) -> u32 {
        let parts = self.broker.parts();
        let name = TopicName::parse(QUEUE).expect("a name");
        let view = parts.catalog.view();
        let settings = parts.catalog.settings(&view, &name, view.topic(&name).expect("it exists"));
        settings.limit(Limit::MaxPublishRate).value
    }

    async fn schedule(&self, who: &str, name: &str) {
        let schedule =
            task::Schedule { every: Some("1s".into()), message: name.into(), ..Default::default() };
        let request = task::SetScheduleRequest {
            topic: QUEUE.into(),
            name: name.into(),
            schedule: Some(schedule),
        };
        let mut tasks = TasksClient::new(self.channel.clone());
        tasks.set_schedule(self.request(who, request)).await.expect("allowed");
    }

    /// Waits until the messages in the queue satisfy `predicate`, and returns them.
    async fn until_fired(
        &self,
        predicate: impl Fn(&[control::PeekedMessage]) -> bool,
    ) -> Vec<control::PeekedMessage> {
        let poll = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(50));
            loop {
                ticks.tick().await;
                let messages = self.peek(QUEUE).await;
                if predicate(&messages) {
                    return messages;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, poll).await.expect("the schedules fire")
    }
}

fn count(messages: &[control::PeekedMessage], name: &str) -> usize {
    messages.iter().filter(|message| message.payload == name.as_bytes()).count()
}

/// Asserts that `count` messages fit a burst of one second plus `rate` per second after it. A slow
/// machine only widens the bound.
#[track_caller]
fn assert_within_rate(count: usize, rate: u64, since: danube_core::WallMs, until: u64) {
    let allowed = rate + 1 + rate * until.saturating_sub(since.0) / 1_000;
    assert!(count as u64 <= allowed, "{count} messages, where {allowed} are allowed");
}

/// Creates six schedules as `ann`, and asserts that all fire, at two messages per second in total.
async fn assert_schedules_fire_twice_a_second(fixture: &Fixture) {
    let names = ["s0", "s1", "s2", "s3", "s4", "s5"];
    for name in names {
        fixture.schedule("ann", name).await;
    }
    let fired = fixture.until_fired(|fired| names.iter().all(|name| count(fired, name) > 0)).await;
    let nominal = |message: &control::PeekedMessage| {
        message.attributes[attribute::SCHEDULED_FOR].parse().expect("a time")
    };
    let since = danube_core::WallMs(fired.iter().map(nominal).min().expect("some"));
    assert_within_rate(fired.len(), 2, since, fired.last().expect("some").publish_time);
}

#[tokio::test]
async fn schedules_count_against_the_quota_of_their_creator() {
    let quota = Quota { max_publish_rate: 2, ..Quota::default() };
    assert_schedules_fire_twice_a_second(&Fixture::with_quota(quota).await.add_tenants().await)
        .await;
}

#[tokio::test]
async fn schedules_count_against_the_rate_of_their_topic() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.set_rate("root", Some(2)).await.expect("allowed");
    assert_schedules_fire_twice_a_second(&fixture).await;
}

#[tokio::test]
async fn a_schedule_stops_when_its_creator_loses_access_unless_it_has_no_creator() {
    let fixture = Fixture::open().await.add_tenants().await;
    let scope = Scope::parse("namespace", "a").expect("a scope");
    fixture.bind("bob", "admin", &scope).await;
    fixture.schedule("ann", "revoked").await;
    fixture.schedule("bob", "unbound").await;
    let stored = danube_catalog::Schedule {
        every: Some("1s".into()),
        message: "stored".into(),
        ..Default::default()
    };
    let schedules = [("stored".to_owned(), stored)].into();
    let set = danube_catalog::TopicOverrides { schedules, ..Default::default() };
    let topic = TopicName::parse(QUEUE).expect("a name");
    fixture.change(danube_catalog::change::ConfigureTopic { topic, set, clear: vec![] }).await;
    fixture.until_fired(|fired| count(fired, "revoked") > 0 && count(fired, "unbound") > 0).await;

    fixture.change(RevokeSubject { subject: principal("ann").name, super_admins: vec![] }).await;
    let binding = binding("bob", "admin", &scope).key();
    fixture.change(DeleteBinding { binding, super_admins: vec![] }).await;
    // A scheduled publish that was already in flight is stored before the next one begins.
    let seen = count(&fixture.peek(QUEUE).await, "stored");
    let before = fixture.until_fired(|fired| count(fired, "stored") > seen + 1).await;
    let after =
        fixture.until_fired(|fired| count(fired, "stored") > count(&before, "stored")).await;
    for name in ["revoked", "unbound"] {
        assert_eq!(count(&after, name), count(&before, name), "{name}");
    }
    let list = fixture.request("root", task::ListSchedulesRequest { topic: QUEUE.into() });
    let listed = TasksClient::new(fixture.channel.clone()).list_schedules(list).await;
    let listed = listed.expect("allowed").into_inner().schedules;
    let firing: Vec<_> =
        listed.iter().filter(|schedule| schedule.next > 0).map(|schedule| &schedule.name).collect();
    assert_eq!(firing, ["stored"]);

    fixture.schedule("root", "revoked").await;
    fixture.until_fired(|fired| count(fired, "revoked") > count(&after, "revoked")).await;
}

#[tokio::test]
async fn a_manifest_takes_over_the_schedules_of_a_revoked_creator() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.bind("bob", "admin", &Scope::Cluster).await;
    let text = "topics: [{name: /a/nightly, intent: task_queue, schedules: {s: {every: 1d}}}]";
    let action = async |who: &str| {
        fixture.apply(who, "jobs", text).await.expect("allowed").items.remove(0).action
    };
    assert_eq!([action("bob").await, action("root").await], ["create", "unchanged"]);
    fixture.change(RevokeSubject { subject: principal("bob").name, super_admins: vec![] }).await;
    assert_eq!([action("root").await, action("root").await], ["update", "unchanged"]);
}

#[tokio::test]
async fn a_replay_counts_against_the_quota_of_its_caller() {
    let quota = Quota { max_publish_rate: 2, ..Quota::default() };
    let fixture = Fixture::with_quota(quota).await.add_tenants().await;
    for _ in 0..6 {
        fixture.store("/a/plain-dlq", dead_letter_of(QUEUE)).await;
    }
    let since = Clock::wall();
    let mut replayed = 0;
    while replayed < 6 {
        let replay = control::ReplayDeadLettersRequest {
            name: QUEUE.into(),
            limit: 100,
            ..Default::default()
        };
        let response = fixture.control().replay_dead_letters(fixture.request("ann", replay)).await;
        let batch = response.expect("it waits for the quota").into_inner().letters.len();
        assert_eq!(batch, 2);
        assert_within_rate(replayed, 2, since, Clock::wall().0);
        replayed += batch;
    }
}

#[tokio::test]
async fn a_tenant_can_tighten_an_inherited_limit_but_not_lift_it() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.set_limit("ann", Limit::MaxPublishRate, 1_000).await.expect("nothing limits it yet");
    fixture.set_rate("root", Some(5)).await.expect("allowed");
    assert_eq!(fixture.rate(), 5, "her earlier override is capped");
    for rate in [0, 6] {
        assert_denied(fixture.set_rate("ann", Some(rate)).await, "limits it to 5");
        assert_denied(
            fixture.set_limit("ann", Limit::MaxPublishRate, rate).await,
            "limits it to 5",
        );
    }
    assert_denied(fixture.set_rate("ann", None).await, "cannot be unset");
    fixture.set_limit("ann", Limit::MaxPublishRate, 3).await.expect("tighter");
    assert_eq!(fixture.rate(), 3);

    let mut topics = TopicAdminClient::new(fixture.channel.clone());
    let mut namespaces = NamespaceAdminClient::new(fixture.channel.clone());
    for name in ["/a/orders", QUEUE] {
        let delete = fixture.request("ann", admin::TopicRequest { name: name.into() });
        topics.delete_topic(delete).await.expect("within her namespace");
    }
    let namespace = || fixture.request("ann", admin::NamespaceRequest { name: "a".into() });
    namespaces.delete_namespace(namespace()).await.expect("within her namespace");
    namespaces.create_namespace(namespace()).await.expect("within her namespace");
    let create = admin::NewTopicRequest { name: QUEUE.into(), ..Default::default() };
    topics.create_topic(fixture.request("ann", create)).await.expect("within her namespace");
    assert_eq!(fixture.rate(), 5, "the limit outlives its namespace");
    fixture.set_rate("root", None).await.expect("allowed");
    assert_eq!(fixture.rate(), 0);
}

#[tokio::test]
async fn a_tenant_creates_no_subscription_past_the_limit() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.set_limit("root", Limit::MaxSubscriptionsPerTopic, 1).await.expect("allowed");
    let create = async |name: &str| {
        let request = control::CreateSubscriptionRequest {
            topic: QUEUE.into(),
            subscription: name.into(),
            ..Default::default()
        };
        let created = fixture.control().create_subscription(fixture.request("ann", request)).await;
        created.map(drop).map_err(|status| status.code())
    };
    assert_eq!([create("one").await, create("two").await], [Ok(()), Err(Code::ResourceExhausted)]);
}

#[tokio::test]
async fn durations_beyond_the_limit_are_refused_by_the_calls_that_take_them() {
    let fixture = Fixture::open().await.add_tenants().await;
    let handle = fixture.broker.parts().topics.get(&TopicName::parse(QUEUE).expect("a name")).await;
    let attributes = [(attribute::DELIVER_AT.to_owned(), "864000000000000000".to_owned())].into();
    let delayed = danube_wire::proto::danube::StreamMessage { attributes, ..Default::default() };
    let candidate = danube_broker_topics::topic::Candidate::Decoded(&delayed);
    let refused =
        handle.expect("it exists").message_rules().admit(candidate).expect_err("27 million years");
    assert!(refused.message.contains("2199"), "{refused}");

    let too_long = DURATION_MS_MAX + 1_000;
    let issue = admin::IssueTokenRequest {
        subject: "ann".into(),
        ttl_seconds: too_long / 1_000,
        ..Default::default()
    };
    let park = task::ParkTaskRequest {
        task: format!("{QUEUE}@0"),
        timeout_ms: too_long,
        ..Default::default()
    };
    let configure = control::ConfigureTopicRequest {
        topic: QUEUE.into(),
        retention_time_ms: Some(too_long),
        ..Default::default()
    };
    let channel = || fixture.channel.clone();
    for result in [
        SecurityAdminClient::new(channel())
            .issue_token(fixture.request("root", issue))
            .await
            .map(drop),
        TasksClient::new(channel()).park_task(fixture.request("root", park)).await.map(drop),
        fixture.control().configure_topic(fixture.request("root", configure)).await.map(drop),
    ] {
        let status = result.expect_err("more than 100 years");
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(status.message().contains("100 years"), "{status:?}");
    }
}

#[tokio::test]
async fn each_message_of_a_publish_without_a_stream_counts_against_the_quota() {
    let quota = Quota { max_publish_rate: 2, ..Quota::default() };
    let fixture = Fixture::with_quota(quota).await.add_tenants().await;
    let mut queues = QueuesClient::new(fixture.channel.clone());
    for (who, count, expected) in [
        ("nobody", 1, Err(Code::PermissionDenied)),
        ("ann", 1_000, Ok(())),
        ("ann", 1, Err(Code::ResourceExhausted)),
        ("root", 1, Ok(())),
    ] {
        let request = PublishRequest {
            topic: QUEUE.into(),
            messages: vec![Default::default(); count],
            ..Default::default()
        };
        let response = queues.publish(fixture.request(who, request)).await;
        assert_eq!(response.map(drop).map_err(|status| status.code()), expected, "{who}");
    }
}
