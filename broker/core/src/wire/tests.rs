//! Named fields carry all that a message has.

use std::assert_matches;

use ringfence_protocol::native::{Fields, InSync, ProtocolVersion, Request, Response};
use serde_json::{Value, json};

use super::*;
use crate::metadata::quorum::Quorum;
use crate::metadata::topic::command::{AdminCommand, Alteration, MarkEdit, SettingsEdit, TopicCommand};
use crate::mirror::Source;
use crate::settings::tier::TierState;
use crate::{BufSlice, LeaderEpoch, NodeId, Offset, PartitionId, TopicId, WireError};

const V2: ProtocolVersion = ProtocolVersion::V2;
const REMOTE_START: RemoteStart = RemoteStart {
    generation: 2,
    offset: Offset(7),
    is_inherited: true,
};

fn received(request: Request<BufSlice>) -> Heartbeat {
    match request.try_into() {
        Ok(ControllerRequest::Heartbeat(heartbeat)) => *heartbeat,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_heartbeat_arrives_as_it_was_sent() {
    let mut sent = Heartbeat::from(v1::tests::request());
    sent.logs[0].remote_start = Some(REMOTE_START);
    sent.copy.get_or_insert_default().head.leader_epoch = 42;
    sent.isr_changes.push(IsrChange {
        partition: PartitionId::default(),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: 2,
        request: IsrRequest::Set(vec![InSync {
            node: NodeId(1),
            generation: 0,
        }]),
    });
    let expected = format!("{sent:?}");
    assert_eq!(format!("{:?}", received(sent.into_request(V2))), expected);
}

#[test]
fn an_update_arrives_as_it_was_sent() {
    let mut sent = Update::try_from(v1::tests::response()).unwrap();
    sent.log_requests[0].remote_start = Some(REMOTE_START);
    sent.metadata.lifetimes.offsets_ms = 5;
    let topic = &mut sent.metadata.topics[0];
    topic.partitions[0].1.quorum = Quorum::Ending;
    topic.state.tier.restored = Some((TopicId([9; 16]), 7));
    topic.state.mark = Some(Box::default());
    let expected = format!("{sent:?}");
    assert_eq!(
        format!("{:?}", Update::of_response(sent.into_response::<()>(V2)).unwrap()),
        expected
    );
}

#[test]
fn a_later_field_is_skipped_and_a_wrong_one_refused() {
    let heartbeat = |fields: Value| Request::Heartbeat(Fields::of(&fields));
    let later = json!({"known": 7, "later": [1], "latencies": {"disk": 5, "later": true}});
    let read = received(heartbeat(later));
    assert_eq!((read.known, read.latencies.disk), (7, Some(5)));
    let refusal = ControllerRequest::try_from(heartbeat(json!({"known": "7"}))).unwrap_err();
    assert_eq!(refusal.error, Some(WireError::InvalidRequest));
    assert!(Update::of_response(Response::<()>::Heartbeat(Fields::of(&json!({"metadata": 1})))).is_err());
}

#[test]
fn a_report_of_many_logs_is_smaller_than_in_version_1() {
    let report = |index| LogReport {
        partition: PartitionId {
            topic: TopicId([7; 16]),
            index,
        },
        positions: vec![(None, Offset(1 << 31)), (Some(LeaderEpoch(30)), Offset(1 << 33))],
        accepted: LeaderEpoch(30),
        ..LogReport::default()
    };
    let [old, new] = [ProtocolVersion::V1, V2].map(|protocol| {
        let heartbeat = Heartbeat {
            logs: (0..10_000).map(report).collect(),
            ..Heartbeat::default()
        };
        heartbeat.into_request::<BufSlice>(protocol).encode(1).frame_len()
    });
    assert!(new * 10 <= old * 8, "{new} bytes instead of {old}");
}

#[test]
fn a_state_that_could_not_be_stored_is_refused() {
    let decode =
        |alteration| AdminCommand::try_from(TopicCommand::Alter("t".into(), alteration).to_request(V2));
    let tier = |generation| {
        Alteration::ReportTier(
            TopicId([1; 16]),
            TierState {
                generation,
                ..TierState::default()
            },
        )
    };
    let source = |bytes| {
        let source = Source {
            bootstrap: "a".repeat(bytes),
            ..Source::default()
        };
        Alteration::Settings(SettingsEdit {
            mark: Some(MarkEdit::Source(source)),
            ..SettingsEdit::default()
        })
    };
    for sent in [tier(65_535), source(500)] {
        assert_matches!(decode(sent.clone()), Ok(AdminCommand::Topic(TopicCommand::Alter(_, it))) if it == sent);
    }
    for (sent, error) in [
        (tier(65_536), WireError::InvalidConfig),
        (source(1024), WireError::InvalidConfig),
        (source(4 << 20), WireError::InvalidRequest),
    ] {
        assert_eq!(decode(sent).unwrap_err().error, Some(error));
    }
}
