//! Arbitrary bytes as what nodes say to each other: refused, or read and written as they were; and a
//! failure detector that hears all of it.
#![no_main]

use ringwood_control::bootstrap;
use ringwood_node::{HotKeysReport, ReplyBatch, RequestBatch, TimedBatch, TimedRequest};
use ringwood_protocol::swim::{CommittedMember, Detector, Input, Message, Tuning};
use ringwood_protocol::{Time, raft};
use ringwood_service::peer::Envelope;
use ringwood_service::runtime::Fault;
use ringwood_types::NodeId;
use ringwood_wire::Encoded;

libfuzzer_sys::fuzz_target!(|messages: Vec<(u8, u16, Vec<u8>)>| {
    let mut detector = Detector::new(NodeId::new(1), 1, Tuning::default(), 1, Time::ZERO);
    let standing = |node| CommittedMember {
        node: NodeId::new(node),
        has_failed: false,
        stores_data: true,
    };
    detector.handle(Time::ZERO, Input::Members((1..=4).map(standing).collect()));
    let mut now = Time::ZERO;
    for (from, later, bytes) in messages {
        if let Ok(message) = <raft::Message>::decode(&bytes) {
            assert_eq!(message.to_vec(), bytes);
        }
        if let Ok(status) = bootstrap::Status::decode(&bytes) {
            assert_eq!(status.to_vec(), bytes);
        }
        if let Ok(timed) = TimedRequest::decode(&bytes) {
            assert!(TimedRequest::decode(&timed.to_vec()).is_ok());
        }
        if let Ok(timed) = TimedBatch::decode(&bytes) {
            assert!(TimedBatch::decode(&timed.to_vec()).is_ok());
        }
        if let Ok(batch) = RequestBatch::decode(&bytes) {
            assert!(RequestBatch::decode(&batch.to_vec()).is_ok());
        }
        if let Ok(batch) = ReplyBatch::decode(&bytes) {
            assert!(ReplyBatch::decode(&batch.to_vec()).is_ok());
        }
        if let Ok(report) = ringwood_service::trace::SlowLogReport::decode(&bytes) {
            assert_eq!(Encoded::decode(&report.to_vec()), Ok(report));
        }
        if let Ok(report) = HotKeysReport::decode(&bytes) {
            assert!(HotKeysReport::decode(&report.to_vec()).is_ok());
        }
        if let Ok(envelope) = Envelope::decode(&bytes) {
            assert_eq!(Envelope::decode(&envelope.to_vec()), Ok(envelope));
        }
        if let Ok(fault) = Fault::decode(&bytes) {
            assert_eq!(Fault::decode(&fault.to_vec()), Ok(fault));
        }
        if let Ok(request) = ringwood_redis::pubsub::Request::decode(&bytes) {
            let mut broker = ringwood_redis::pubsub::Broker::new(1, 1 << 20);
            let (response, _) = broker.on_request(std::time::Duration::ZERO, 2, request);
            assert_eq!(Encoded::decode(&response.to_vec()), Ok(response));
        }
        ringwood_node::fuzz::strong_frame(&bytes);
        ringwood_node::fuzz::large_value(&bytes);
        ringwood_node::fuzz::recovery_plan(&bytes);
        ringwood_node::fuzz::shipping(&bytes);
        ringwood_node::fuzz::sorted_rows(&bytes);
        let Ok(message) = Message::decode(&bytes) else {
            continue;
        };
        assert_eq!(message.to_vec(), bytes);
        now = Time::from_micros(now.micros() + u64::from(later) * 1000);
        let from = NodeId::new(u64::from(from % 6));
        detector.handle(now, Input::Received { from, message });
        while detector.poll_effect().is_some() {}
    }
});
