//! The baseline for `bench/`: the server's connection code with an application that returns
//! constant responses.
//!
//! It is a package of its own so that it can share the release build of the server. An example would get
//! the features of the server's tests, and compile every crate again.
//!
//! ```console
//! $ cargo build --release -p ringwood -p ringwood-bare
//! $ target/release/bare 7500
//! ```

#[path = "../../server/examples/count/constant.rs"]
mod constant;

use std::error::Error;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ringwood_server::connection::{self, Stage};
use ringwood_server::{Limits, ResponseBudget};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::constant::Constant;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = match std::env::args().nth(1) {
        Some(port) => port.parse()?,
        None => 0,
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    println!("listening on {}", listener.local_addr()?);
    let limits = Limits::default();
    let answers = Arc::new(ResponseBudget::new(limits.answer_bytes));
    let (_stage, watched) = watch::channel(Stage::Serving);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (watched, limits) = (watched.clone(), limits.clone());
        let answers = Arc::clone(&answers);
        tokio::spawn(async move {
            connection::serve(stream, Constant, &limits, &answers, watched).await;
        });
    }
}
