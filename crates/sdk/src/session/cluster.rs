//! The brokers behind one service address: where a topic is served, and the connections there.
//!
//! A lookup that fails is no error: the broker that was asked may well make the topic. Where the
//! answer says `proxy`, every call names the broker it is meant for in a header.
//!
//! Law: one session with each broker carries everything of a client.

use crate::connection::Options;
use crate::error::Error;
use crate::session::link::Link;
use crate::session::schema_cache::Known;
use danube_wire::connect::Channel;
use danube_wire::peer::{ALONE, BROKERS};
use danube_wire::proto::danube as proto;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use parking_lot::Mutex;
use proto::discovery_client::DiscoveryClient;
use proto::topic_lookup_response::LookupType;
use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status};

/// Says that this client goes to the broker that serves a topic.
const NATIVE_HEADER: &str = "x-danube-native";
/// Names the broker a call is meant for, where something stands between.
const BROKER_HEADER: &str = "x-danube-broker-url";

/// How long a broker may be silent before the next one is asked as well.
const HEDGE: Duration = Duration::from_millis(500);

/// The brokers, shared by a client and everything that it opened.
#[derive(Debug)]
pub(crate) struct Cluster {
    url: String,
    pub(crate) options: Options,
    /// The other brokers of its cluster, as the last lookup named them.
    others: Mutex<Vec<String>>,
    /// The only broker, if the last lookup said so. It becomes one of several only by a restart, which ends its sessions.
    alone: Mutex<Option<Route>>,
    channels: Mutex<HashMap<String, Channel>>,
    links: Mutex<HashMap<Route, Arc<Link>>>,
    pub(crate) schemas: Known,
}

/// The broker that serves one topic partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Route {
    /// Where to connect.
    pub(crate) connect_url: String,
    /// Who it is.
    pub(crate) broker_url: String,
    proxied: bool,
}

/// Whether this names many topics.
pub(crate) fn is_pattern(topic: &str) -> bool {
    topic.contains('*')
}

fn lookup(topic: &str) -> Request<proto::TopicLookupRequest> {
    let mut request =
        Request::new(proto::TopicLookupRequest { request_id: 0, topic: topic.into() });
    request.metadata_mut().insert(NATIVE_HEADER, MetadataValue::from_static("1"));
    request
}

/// Whether another broker may know better: this one is gone, starts or stops.
fn is_no_answer(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) || status.source().is_some()
}

impl Cluster {
    pub(crate) fn new(url: String, options: Options) -> Cluster {
        let (others, alone, channels, links) = Default::default();
        Cluster { url, options, others, alone, channels, links, schemas: Known::default() }
    }

    /// The service address.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// The connection to `url`, made when there is none yet. It mends itself.
    pub(crate) async fn channel(&self, url: &str) -> Result<Channel, Error> {
        if let Some(channel) = self.channels.lock().get(url) {
            return Ok(channel.clone());
        }
        let channel = self.options.connector.connect(url).await?;
        // Two may have connected at once; the second connection is let go.
        Ok(self.channels.lock().entry(url.to_owned()).or_insert(channel).clone())
    }

    /// The partitions of `topic`, by index; the topic itself when it is plain, nothing when no
    /// broker knows it.
    pub(crate) async fn partitions(&self, topic: &str) -> Result<Vec<String>, Error> {
        let ask = |mut discovery: DiscoveryClient| async move {
            discovery.topic_partitions(lookup(topic)).await
        };
        let (url, answer) = self.ask_any(ask).await?;
        answer.map(|answer| answer.partitions).map_err(|status| {
            Error::from_status(&url, &format!("lookup of topic `{topic}`"), &status)
        })
    }

    /// [`partitions`](Self::partitions), asked again while nobody answers and a call may last.
    pub(crate) async fn partitions_persistently(&self, topic: &str) -> Result<Vec<String>, Error> {
        let give_up_at = Instant::now() + self.options.call_timeout;
        let mut failures = 0;
        loop {
            failures += 1;
            let pause = self.options.pause(failures);
            match self.partitions(topic).await {
                Err(why) if why.is_retryable() && Instant::now() + pause < give_up_at => {
                    tracing::debug!(error = %why, topic, "partitions are asked for again");
                    tokio::time::sleep(pause).await;
                }
                answer => return answer,
            }
        }
    }

    /// The broker that serves `topic`, or else the first one that answers; any broker finds the topics of a pattern.
    pub(crate) async fn route(&self, topic: &str) -> Result<Route, Error> {
        let is_in_session =
            |route: &Route| self.links.lock().get(route).is_some_and(|link| !link.is_ended());
        let alone = self.alone.lock().clone();
        if let Some(route) = alone.filter(is_in_session) {
            return Ok(route);
        }
        let ask = |mut discovery: DiscoveryClient| async move {
            let answer = discovery.topic_lookup(lookup(topic)).await?;
            let is_alone = answer.metadata().contains_key(ALONE);
            Ok(answer.map(|found| (found, is_alone)))
        };
        let (route, is_alone) = match self.ask_any(ask).await? {
            (_, Ok((found, is_alone)))
                if !found.connect_url.is_empty() && found.response_type() != LookupType::Failed =>
            {
                let proto::TopicLookupResponse { connect_url, broker_url, proxy, .. } = found;
                (Route { connect_url, broker_url, proxied: proxy }, is_alone)
            }
            (url, _) => (Route::direct(&url), false),
        };
        *self.alone.lock() = is_alone.then(|| route.clone());
        Ok(route)
    }

    /// What the first broker says that answers, with its address. The service address is asked first; each of the others once
    /// the one before has failed or been silent for a moment. Where all fail, what came of the service address.
    async fn ask_any<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        ask: impl Fn(DiscoveryClient) -> F,
    ) -> Result<(String, Result<T, Status>), Error> {
        let ask = &ask;
        let one = |url: String| async move {
            let answer = match self.channel(&url).await {
                Ok(channel) => {
                    let asked = ask(DiscoveryClient::new(channel));
                    Ok(self.options.call(asked.inspect_ok(|it| self.learn(it.metadata()))).await)
                }
                Err(why) => Err(why),
            };
            (url, answer)
        };
        let mut others = self.others.lock().clone().into_iter();
        let mut asked = FuturesUnordered::from_iter([one(self.url.clone())]);
        let mut first = None;
        loop {
            match tokio::time::timeout(HEDGE, asked.next()).await {
                Ok(Some((url, Ok(answer)))) if !answer.as_ref().is_err_and(is_no_answer) => {
                    return Ok((url, answer));
                }
                Ok(Some((url, failed))) if url == self.url => first = Some(failed),
                Ok(None) => return Ok((self.url.clone(), first.expect("it was asked")?)),
                Ok(Some(_)) | Err(_) => {}
            }
            asked.extend(others.next().map(one));
        }
    }

    /// Remembers the brokers that an answer names.
    fn learn(&self, answer: &MetadataMap) {
        if let Some(urls) = answer.get(BROKERS).and_then(|urls| urls.to_str().ok()) {
            let others = urls.split(',').filter(|url| *url != self.url);
            *self.others.lock() = others.map(str::to_owned).collect();
        }
    }

    /// Its broker may have restarted.
    pub(crate) fn session_ended(&self) {
        *self.alone.lock() = None;
    }

    /// The session with the broker of `route`, begun when there is none.
    pub(crate) fn link(self: &Arc<Cluster>, route: &Route) -> Arc<Link> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(route)
            && !link.is_ended()
        {
            return Arc::clone(link);
        }
        links.retain(|_, link| !link.is_ended());
        let link = Link::start(self, route.clone());
        links.insert(route.clone(), Arc::clone(&link));
        link
    }
}

impl Route {
    /// To a broker that is asked itself.
    pub(crate) fn direct(url: &str) -> Route {
        Route { connect_url: url.to_owned(), broker_url: url.to_owned(), proxied: false }
    }

    /// A request to the broker of this route.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let header = self.proxied.then(|| self.broker_url.parse().ok()).flatten();
        if let Some(header) = header {
            let header: MetadataValue<Ascii> = header;
            request.metadata_mut().insert(BROKER_HEADER, header);
        }
        request
    }
}
