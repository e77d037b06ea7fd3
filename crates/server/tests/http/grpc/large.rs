//! `PutStream` and `GetStream`, and large values in the other calls.

use tonic::codegen::tokio_stream;

use super::start_strong;
use super::*;
use crate::Running;
use crate::large::{LEN, value};

/// Returns the messages of a put of `value` that states neither its size nor its end.
pub(super) fn pieces(namespace: &str, value: &[u8]) -> Vec<pb::PutStreamRequest> {
    let first = pb::PutStreamRequest {
        namespace: namespace.into(),
        key: bytes("k"),
        content_type: "video/mp4".into(),
        ..Default::default()
    };
    let piece = |data| pb::PutStreamRequest {
        data: Bytes::copy_from_slice(data),
        ..Default::default()
    };
    std::iter::once(first)
        .chain(value.chunks(300_000).map(piece))
        .collect()
}

impl Channel {
    pub(super) async fn upload(
        &self,
        messages: Vec<pb::PutStreamRequest>,
    ) -> Result<pb::PutResponse, Status> {
        let response = self.kv().put_stream(tokio_stream::iter(messages)).await?;
        Ok(response.into_inner())
    }

    async fn download(
        &self,
        request: pb::GetStreamRequest,
    ) -> Result<(pb::Value, Vec<u8>), Status> {
        let mut stream = self.kv().get_stream(request).await?.into_inner();
        let mut head = next(&mut stream).await?.unwrap().head.unwrap();
        let mut data = Vec::new();
        while let Some(message) = next(&mut stream).await? {
            data.extend_from_slice(&message.data);
        }
        Ok((head.values.remove(0), data))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_carry_values_of_any_size() {
    let (_server, channel) = start_strong().await;
    for (namespace, len) in [("default", 0), ("default", LEN), ("s", 400_000), ("s", LEN)] {
        let value = &value(1)[..len];
        let mut messages = pieces(namespace, value);
        messages.last_mut().unwrap().last = true;
        let put = channel.upload(messages).await.unwrap();
        let mut request = pb::GetStreamRequest {
            namespace: namespace.into(),
            key: bytes("k"),
            version: put.version,
            ..Default::default()
        };
        let (head, data) = channel.download(request.clone()).await.unwrap();
        assert_eq!(
            (head.size, &*head.content_type),
            (Some(len as u64), "video/mp4")
        );
        assert!(data == value && head.data.is_empty());
        (request.offset, request.length) = (len as u64 / 3, Some(len as u64 / 2));
        let (_, data) = channel.download(request.clone()).await.unwrap();
        assert!(data == value[len / 3..][..len / 2]);
        request.offset = len as u64 + 1;
        let beyond = channel.download(request).await;
        fails(beyond, Code::OutOfRange, "RANGE_NOT_SATISFIABLE");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_closes_early_leaves_the_old_value() {
    let server = Running::start().await;
    let channel = Channel::connect(server.address).await;
    channel.put(put("", "k", "old")).await.unwrap();
    for (len, size) in [
        (10, None),
        (10, Some(11)),
        (LEN, None),
        (LEN, Some(LEN as u64 + 1)),
    ] {
        let mut messages = pieces("", &value(1)[..len]);
        messages[0].size = size;
        refused(
            channel.upload(messages).await,
            Code::InvalidArgument,
            "BODY_INCOMPLETE",
        );
    }
    assert_eq!(channel.data("", "k").await, ["old"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unary_reads_report_a_size_only_to_a_client_that_asks() {
    let (_server, channel) = start_strong().await;
    for namespace in ["default", "s"] {
        let mut messages = pieces(namespace, &value(1));
        messages[0].size = Some(LEN as u64);
        channel.upload(messages).await.unwrap();
        fails(
            channel.get(namespace, "k").await,
            Code::InvalidArgument,
            "VALUE_TOO_LARGE",
        );
        let mut scan = pb::ScanRequest {
            namespace: namespace.into(),
            ..Default::default()
        };
        let unaware = channel.kv().scan(scan.clone()).await;
        fails(unaware, Code::InvalidArgument, "VALUE_TOO_LARGE");
        scan.report_large = true;
        let found = channel.scan(scan).await[0].entries[0].values[0].clone();
        assert_eq!(
            (found.size, &*found.content_type),
            (Some(LEN as u64), "video/mp4")
        );
        assert!(found.data.is_empty());
    }
}
