//! Past versions, reverts and range reads.

use pb::get_at_request::Moment;
use pb::transaction_service_client::TransactionServiceClient;
use pb::version_service_client::VersionServiceClient;
use pb::watch_service_client::WatchServiceClient;

use super::*;

/// Calls a method with a request for the namespace `s`.
macro_rules! call {
    ($client:ident.$method:ident, $type:ident { $($field:ident: $value:expr),* }) => {{
        let mut request = pb::$type::default();
        request.namespace.push('s');
        $(request.$field = $value;)*
        $client.$method(request).await.map(tonic::Response::into_inner)
    }};
}

#[tokio::test]
async fn overwritten_value_is_read_watched_and_reverted() {
    let server = Running::start().await;
    let channel = Channel::connect(server.address).await;
    let policy = pb::NamespacePolicy {
        mode: pb::NamespaceMode::Strong.into(),
        keep_versions_seconds: Some(600),
        ..Default::default()
    };
    channel.create("s", policy).await;
    let mut past = VersionServiceClient::new(channel.clone());
    let first = channel.put(put("s", "k", "good")).await.unwrap().revision;
    let then = call!(past.scan_at, ScanAtRequest { at: "0s".into() });
    let then = then.unwrap().at_ms.to_string();
    let second = channel.put(put("s", "k", "bad")).await.unwrap().revision;

    for moment in [Moment::At(then.clone()), Moment::Revision(first)] {
        let got = call!(
            past.get_at,
            GetAtRequest {
                key: bytes("k"),
                moment: Some(moment)
            }
        );
        assert_eq!(got.unwrap().values[0].data, "good");
    }
    let page = call!(past.scan_at, ScanAtRequest { at: then.clone() });
    assert_eq!(page.unwrap().entries[0].values[0].data, "good");
    let early = call!(past.scan_at, ScanAtRequest { at: "1h".into() });
    fails(early, Code::OutOfRange, "PAST_COMPACTED");
    let list = call!(past.list_versions, ListVersionsRequest { key: bytes("k") }).unwrap();
    assert_eq!(
        Vec::from_iter(list.versions.iter().map(|one| one.size)),
        [3, 4]
    );

    let mut watches = WatchServiceClient::new(channel.clone());
    let stream = call!(
        watches.watch_with_options,
        WatchWithOptionsRequest {
            start_revision: Some(second),
            previous: true,
            progress: true
        }
    );
    let message = next(&mut stream.unwrap()).await.unwrap().unwrap();
    assert_eq!(message.events[0].previous.as_ref().unwrap().data, "good");
    assert!(message.progress && message.revision >= Some(second));

    let step = call!(
        past.revert,
        RevertRequest {
            all: true,
            to: then
        }
    );
    assert_eq!(step.unwrap().changes[0].action(), pb::RevertAction::Restore);
    let mut transactions = TransactionServiceClient::new(channel.clone());
    let kind = Some(pb::operation::Kind::GetRange(Default::default()));
    let done = call!(
        transactions.transact,
        TransactRequest {
            then: vec![pb::Operation { kind }]
        }
    );
    let Some(pb::operation_result::Kind::GetRange(range)) = done.unwrap().results.remove(0).kind
    else {
        panic!("the result is not a range");
    };
    let value = &range.entries[0].values[0];
    assert_eq!((&value.data[..], value.version_count), (&b"good"[..], 3));
}
