//! The quick start of the manual. Start `ringwood dev`, and then run this example.

use std::time::Duration;

use ringwood_client::admin::PolicySpec;
use ringwood_client::{Client, Code, Result};

#[tokio::main]
async fn main() -> Result<()> {
    run("localhost:7400").await
}

pub(crate) async fn run(address: &str) -> Result<()> {
    let client = Client::connect(address).await?;

    // Conditions, transactions, watches and locks need a strong namespace.
    let jobs = match client.create_namespace("jobs", PolicySpec::strong()).await {
        Err(error) if error.is(Code::NamespaceExists) => client.namespace("jobs"),
        created => created?,
    };

    // Keys and values are bytes.
    jobs.put("queued/7", "resize photos").await?;
    jobs.put("queued/8", "send a reminder")
        .ttl(Duration::from_secs(60))
        .await?;
    if let Some(entry) = jobs.get("queued/7").await? {
        println!("{:?}", entry.value);
    }
    let mut queued = jobs.scan().prefix("queued/").stream();
    while let Some(entry) = queued.next().await {
        println!("{:?}", entry?.key);
    }

    jobs.transact(|txn| async move {
        if let Some(job) = txn.get("queued/7").await? {
            txn.delete("queued/7");
            txn.put("running/7", job);
        }
        Ok(())
    })
    .await
}
