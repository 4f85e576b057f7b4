//! Converts the reports that brokers request from each other to and from protobuf messages.
//!
//! Release 5f07a24 sends and expects them as JSON in the first field.

use bytes::Bytes;
use danube_catalog::balance::{BrokerLoadReport, TopicTraffic};
use danube_core::{Fault, TopicId};
use danube_wire::peer::{self as proto, LoadReport, OffloadedSegments, ReportRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) const REQUEST: ReportRequest = ReportRequest { is_typed: true };

pub(crate) fn encode_load(
    request: ReportRequest,
    report: &BrokerLoadReport,
) -> Result<LoadReport, Fault> {
    if !request.is_typed {
        return Ok(LoadReport { json: to_json(report)?, ..LoadReport::default() });
    }
    let topics =
        report.topics.iter().map(|(topic, &TopicTraffic { messages_per_s, clients, backlog })| {
            (topic.0, proto::TopicTraffic { messages_per_s, clients, backlog })
        });
    let BrokerLoadReport { cpu, memory, megabytes_per_s, .. } = *report;
    Ok(LoadReport { json: Bytes::new(), cpu, memory, megabytes_per_s, topics: topics.collect() })
}

pub(crate) fn decode_load(report: LoadReport) -> Result<BrokerLoadReport, Fault> {
    let LoadReport { json, cpu, memory, megabytes_per_s, topics } = report;
    if !json.is_empty() {
        return from_json(&json);
    }
    let topics = topics.into_iter().map(
        |(topic, proto::TopicTraffic { messages_per_s, clients, backlog })| {
            (TopicId(topic), TopicTraffic { messages_per_s, clients, backlog })
        },
    );
    Ok(BrokerLoadReport { cpu, memory, megabytes_per_s, topics: topics.collect() })
}

pub(crate) fn encode_offloaded(
    request: ReportRequest,
    count: u64,
) -> Result<OffloadedSegments, Fault> {
    let json = if request.is_typed { Bytes::new() } else { to_json(&count)? };
    Ok(OffloadedSegments { json, count })
}

pub(crate) fn decode_offloaded(report: &OffloadedSegments) -> Result<u64, Fault> {
    if report.json.is_empty() { Ok(report.count) } else { from_json(&report.json) }
}

fn to_json(report: &impl Serialize) -> Result<Bytes, Fault> {
    serde_json::to_vec(report).map(Bytes::from).map_err(|error| Fault::internal(error.to_string()))
}

fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, Fault> {
    serde_json::from_slice(json).map_err(|error| {
        Fault::internal(format!("another broker sent a malformed report: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_round_trip_and_are_json_only_for_the_previous_release() {
        let traffic = TopicTraffic { messages_per_s: 1.5, clients: 2, backlog: 3 };
        let topics = [(TopicId(4), traffic)].into();
        let report = BrokerLoadReport { cpu: 5.0, memory: 6.0, megabytes_per_s: 7.0, topics };
        for request in [REQUEST, ReportRequest::default()] {
            let load = encode_load(request, &report).unwrap();
            assert_eq!(load.json.is_empty(), request.is_typed);
            assert_eq!(decode_load(load).unwrap(), report);
            let offloaded = encode_offloaded(request, 8).unwrap();
            assert_eq!(offloaded.json, if request.is_typed { "" } else { "8" });
            assert_eq!(decode_offloaded(&offloaded), Ok(8));
        }
    }
}
