//! Handlers for `/v1/namespaces/{ns}/positions`: the progress that feeders store with their destination.

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// Read the stored position of a feeder
    GET "/v1/namespaces/{ns}/positions/{name}" => get,
        "position_get" Read PositionGet, reply: json::<PositionReply>();
    /// Store the position of a feeder with the data of a namespace
    PUT "/v1/namespaces/{ns}/positions/{name}" => put,
        "position_put" Write PositionPut, body: json::<PositionBody>(),
        reply: json::<PositionReply>();
}

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    call.query.finish()?;
    let positions = call.app.service.positions();
    let position = positions.get(&call.context, &namespace, call.route.key);
    Ok(json::ok(&position.await?))
}

async fn put(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    call.query.finish()?;
    let body = parse(&call.read_json().await?.bytes)?;
    let positions = call.app.service.positions();
    let stored = positions.put(&call.context, &namespace, call.route.key, body);
    Ok(json::ok(&stored.await?))
}
