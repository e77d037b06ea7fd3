//! Repair goes on by itself, one partition after another. Here a person does not want to wait for that.

use std::collections::BTreeMap;

use hyper::StatusCode;
use ringwood_node::HandOver;
use ringwood_types::{NodeId, PartitionId};
use tokio::task::JoinSet;

use super::Picture;
use super::change::nothing;
use super::shapes::RepairReply;
use crate::http::app::FullResponse;
use crate::http::handlers::call::Call;
use crate::http::response::json;
use crate::http::response::problem::Result;

/// Has all replicas get what they lack from each other, as soon as they can.
pub(crate) async fn repair(mut call: Call<'_>) -> Result<FullResponse> {
    nothing(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let mut held = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    for (id, partition) in picture.partitions() {
        for one in partition.members() {
            held.entry(one.node).or_default().push(id);
        }
    }
    let mut asking = JoinSet::new();
    if let Some(member) = call.app.member.get() {
        let (epoch, until) = (picture.topology.epoch(), call.deadline.until);
        for (node, partitions) in held {
            let member = member.clone();
            asking.spawn(async move {
                for partition in partitions {
                    // That is what a node is told for which others could not keep all that it missed.
                    let missed = HandOver {
                        epoch,
                        partition,
                        hints: Vec::new(),
                    };
                    if !member.hand_over(node, missed, until).await {
                        return Some(node);
                    }
                }
                None
            });
        }
    }
    let away = asking.join_all().await.into_iter().flatten();
    let mut away: Vec<String> = away.map(|node| picture.name(node)).collect();
    away.sort_unstable();
    let status = "comparing";
    Ok(json::respond(StatusCode::OK, &RepairReply { status, away }))
}
