//! Tests of loading and unloading topics.

    use super::*;
    use crate::{Broker, BrokerOptions};

    #[tokio::test]
    async fn the_task_of_a_topic_has_its_actor_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let broker = Broker::start(BrokerOptions::local(dir.path()), |_| {}).await.expect("starts");
        let (parts, name) = (broker.parts(), TopicName::parse("/default/t").expect("a name"));
        let served = parts.topics.get_or_create(&name, Delivery::Reliable).await.expect("made");
        let (_, life) = parts.topics.make(served.identity().id).expect("loads");
        assert!(size_of_val(&life) < 1_000, "{} bytes for each topic", size_of_val(&life));
    }

    #[test]
    fn an_id_is_told_to_close_once_and_the_list_is_bounded() {
        let mut closing = Closing::default();
        closing.insert(7);
        assert!(closing.remove(7));
        assert!(!closing.remove(7));
        for id in 0..(CLOSING_LEN_MAX as u64 + 10) {
            closing.insert(id);
        }
        assert!(closing.order.len() <= CLOSING_LEN_MAX && closing.ids.len() <= CLOSING_LEN_MAX);
        assert!(closing.remove(CLOSING_LEN_MAX as u64));
    }
