//! The Rust worker of the fault scenarios. `clients/scenarios/faults.py` describes its commands.

use std::time::Duration;

use ringwood_client::request::Event;
use ringwood_client::{Client, Namespace, Result};

#[tokio::main]
async fn main() -> Result<()> {
    let builder = Client::builder(std::env::args().skip(1));
    let client = builder.timeout(Duration::from_secs(240)).connect().await?;
    for command in std::io::stdin().lines() {
        match run(&client, &command.expect("a command is text")).await {
            Ok(number) => println!("{number}"),
            Err(error) => println!("{} {error}", error.outcome().as_str()),
        }
    }
    Ok(())
}

async fn run(client: &Client, command: &str) -> Result<i128> {
    let [verb, namespace, key] = command.split(' ').collect::<Vec<_>>()[..] else {
        panic!("expected a verb, a namespace and a key: {command}");
    };
    let namespace = client.namespace(namespace);
    Ok(match verb {
        "get" => (namespace.get(key).await?).map_or(0, |entry| number(&entry.value)),
        "increment" => namespace.counter(key).increment(1).await?.value,
        "update" => {
            let update = namespace.modify(key, |old| Some((old.map_or(0, number) + 1).to_string()));
            update.await?.as_deref().map_or(0, number)
        }
        "watch" => watch(&namespace, key).await?,
        _ => panic!("unknown command: {command}"),
    })
}

async fn watch(namespace: &Namespace, prefix: &str) -> Result<i128> {
    let mut watcher = namespace.watch_prefix(prefix).await?;
    println!("0");
    loop {
        let changes = watcher.next().await.expect("only an error ends a watch")?;
        for event in changes.events {
            if let Event::Put(entry) = event {
                println!("{}", number(&entry.value));
            }
        }
    }
}

fn number(value: &[u8]) -> i128 {
    let text = String::from_utf8_lossy(value);
    text.parse().expect("the scenarios store only numbers")
}
