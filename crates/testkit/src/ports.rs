//! Finds free loopback ports.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Result, bail};

/// The ports to choose from, which lie below the system's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// Returns distinct addresses that the kernel chooses. Use these in tests that run as parallel
/// processes, where [`free_address`] could give two of them the same port.
pub fn ephemeral_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|one| Ok(one.local_addr()?)).collect()
}

/// Returns a free loopback address for a process that will be killed and restarted. The port is not
/// ephemeral, so no outgoing connection can take it in between.
pub fn free_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_ports(1)?)))
}

/// Finds `count` consecutive free ports and returns the first.
pub fn free_ports(count: u16) -> Result<u16> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let places = PORTS.end - PORTS.start - count;
    let first = u16::try_from(std::process::id() % u32::from(places))?;
    for _ in PORTS.step_by(count.into()) {
        let next = first.wrapping_add(TAKEN.fetch_add(count, Ordering::Relaxed));
        let port = PORTS.start + next % places;
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        if (port..port + count).all(is_free) {
            return Ok(port);
        }
    }
    bail!("no {count} ports in a row are free from {} on", PORTS.start)
}
