//! The program that `cargo xtask count` measures: a server and its clients in one process.
//!
//! ```console
//! $ cargo run --release -p ringwood-server --example count -- ringwood get 1000
//! ```

mod constant;
mod load;
mod stream;

use std::error::Error;

use crate::load::{Bench, Load};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [who, name, requests] = &arguments[..] else {
        return Err("usage: count ringwood|bare LOAD REQUESTS".into());
    };
    let load = Load::ALL.into_iter().find(|(known, _)| known == name);
    let (_, load) = load.ok_or("there is no such load")?;
    let mut bench = match who.as_str() {
        "ringwood" => Bench::of_node(load),
        "bare" => Bench::of_constants(load),
        _ => return Err("unknown application name".into()),
    };
    bench.run(requests.parse()?);
    // Closing the store would flush the memtables, which is not part of a request's cost. The
    // directory is left behind.
    std::process::exit(0)
}
