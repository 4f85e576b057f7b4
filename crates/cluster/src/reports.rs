//! Converts the load reports that brokers request from each other to and from protobuf messages.

use danube_catalog::balance::{BrokerLoadReport, TopicTraffic};
use danube_core::TopicId;
use danube_wire::peer::{self as proto, LoadReport, ReportRequest};

pub(crate) const REQUEST: ReportRequest = ReportRequest {};

pub(crate) fn encode_load(report: &BrokerLoadReport) -> LoadReport {
    let topics =
        report.topics.iter().map(|(topic, &TopicTraffic { messages_per_s, clients, backlog })| {
            (topic.0, proto::TopicTraffic { messages_per_s, clients, backlog })
        });
    let BrokerLoadReport { cpu, memory, megabytes_per_s, .. } = *report;
    LoadReport { cpu, memory, megabytes_per_s, topics: topics.collect() }
}

pub(crate) fn decode_load(report: LoadReport) -> BrokerLoadReport {
    let LoadReport { cpu, memory, megabytes_per_s, topics } = report;
    let topics = topics.into_iter().map(
        |(topic, proto::TopicTraffic { messages_per_s, clients, backlog })| {
            (TopicId(topic), TopicTraffic { messages_per_s, clients, backlog })
        },
    );
    BrokerLoadReport { cpu, memory, megabytes_per_s, topics: topics.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_report_round_trips() {
        let traffic = TopicTraffic { messages_per_s: 1.5, clients: 2, backlog: 3 };
        let topics = [(TopicId(4), traffic)].into();
        let report = BrokerLoadReport { cpu: 5.0, memory: 6.0, megabytes_per_s: 7.0, topics };
        assert_eq!(decode_load(encode_load(&report)), report);
    }
}
