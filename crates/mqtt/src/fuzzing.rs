//! The body of the fuzz target `mqtt`, which the unit tests also run. The target compiles this
//! file, `codec`, `packet` and `session` on their own, so they must not use the other modules.

use crate::codec;
use crate::packet::Reply;
use crate::session::{Effect, Outcome, PacketIds, Session};
use danube_core::Tick;

const PAYLOAD_LEN: usize = 300;
/// The length above which a PUBLISH is cut. It is low, so that short inputs reach it.
const BUFFERED_LEN: usize = 400;
const OUTCOMES: [Outcome; 6] = [
    Outcome::Stored,
    Outcome::Unmapped,
    Outcome::Invalid,
    Outcome::Denied,
    Outcome::Failed,
    Outcome::Dropped,
];

fn next_packet<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let extent = codec::extent(input, BUFFERED_LEN).ok()??;
    let packet = input.split_off(..extent.kept)?;
    *input = input.get(extent.discarded..).unwrap_or_default();
    Some(packet)
}

/// Runs the MQTT codec and session on `input`, the whole byte stream of one client connection.
/// Returns the number of packets that were accepted.
///
/// # Panics
/// If a limit is exceeded, the session does not finish, or the replies are not whole packets.
pub(crate) fn connection(mut input: &[u8]) -> usize {
    let connect = next_packet(&mut input).map(|packet| codec::decode_connect(packet, PAYLOAD_LEN));
    let Some(Ok(connect)) = connect else { return 0 };
    let version = connect.version;
    let mut accepted = 1;
    let mut session = Session::new(connect, PacketIds::default(), false, Tick(0));
    let mut outcomes = Vec::new();
    let mut replies = Vec::<Reply>::new();
    while session.wants_input()
        && let Some(packet) = next_packet(&mut input)
        && let Ok(request) = codec::decode(packet, version, PAYLOAD_LEN)
    {
        accepted += 1;
        match session.receive(request) {
            Some(Effect::Store(submission)) => {
                assert!(submission.publish.payload.len() <= BUFFERED_LEN);
                outcomes.push((submission.ticket, OUTCOMES[packet.len() % OUTCOMES.len()]));
            }
            Some(Effect::Send(reply)) => replies.push(reply),
            None => {}
        }
    }
    session.close(None);
    outcomes.into_iter().rev().for_each(|(ticket, outcome)| session.complete(ticket, outcome));
    replies.extend(std::iter::from_fn(|| session.next_reply()));
    assert!(session.is_finished());
    for reply in replies {
        let mut bytes = Vec::new();
        codec::encode(&reply, version, &mut bytes);
        assert_eq!(codec::packet_len(&bytes), Ok(Some(bytes.len())));
    }
    accepted
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    const CORPUS: [&[u8]; 2] = [
        include_bytes!("../../../fuzz/corpus/mqtt/every_packet_v3"),
        include_bytes!("../../../fuzz/corpus/mqtt/every_packet_v5"),
    ];

    #[test]
    fn the_corpus_is_accepted_whole_but_not_when_cut_short() {
        for input in CORPUS {
            assert_eq!(connection(input), 10);
            assert!((0..input.len()).all(|len| connection(&input[..len]) < 10));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn damaged_input_breaks_no_invariant(
            input in select(CORPUS.to_vec()),
            changes in prop::collection::vec(any::<(Index, u8)>(), 1..4),
        ) {
            let mut input = input.to_vec();
            for (at, byte) in changes {
                *at.get_mut(&mut input) = byte;
            }
            connection(&input);
        }
    }
}
