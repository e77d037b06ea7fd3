//! Finds free loopback ports.
//!
//! A test chooses a port some time before its server binds it, and again leaves it unbound during a
//! restart. Nothing else may take the port meanwhile. The ports therefore lie below the ephemeral range,
//! from which the kernel serves outgoing connections and listeners on port 0. Each process also reserves
//! its ports in blocks, by binding a UDP socket to the first port of a block until it exits.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail};

/// The ports to choose from, which lie below the system's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;
/// The number of ports that one socket reserves.
const BLOCK_LEN: u16 = 50;

/// Returns distinct addresses that the kernel chooses. Any process may take them, so tests must use
/// [`free_address`] instead.
pub fn ephemeral_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|one| Ok(one.local_addr()?)).collect()
}

/// Returns a free loopback address that no other test gets.
pub fn free_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_ports(1)?)))
}

/// Finds `count` consecutive free ports that no other test gets, and returns the first.
pub fn free_ports(count: u16) -> Result<u16> {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved {
        blocks: Vec::new(),
        next: None,
    });
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    // Processes start at different blocks, so that a port is rarely reused soon after a test has ended.
    let offset =
        u16::try_from(std::process::id() % u32::from((PORTS.end - PORTS.start) / BLOCK_LEN))?;
    let start = reserved.next.unwrap_or(PORTS.start + offset * BLOCK_LEN);
    let mut in_a_row = 0;
    for port in (start..PORTS.end).chain(PORTS.start..start) {
        in_a_row = match reserved.claim(port) {
            false => 0,
            true if port == PORTS.start => 1,
            true => in_a_row + 1,
        };
        if in_a_row == count {
            reserved.next = Some(port + 1);
            return Ok(port + 1 - count);
        }
    }
    bail!("no {count} ports in a row are free from {} on", PORTS.start)
}

/// The ports of this process. It hands them out in order, and repeats none before it has tried all others.
struct Reserved {
    /// The first port of each block, with the socket that reserves it.
    blocks: Vec<(u16, UdpSocket)>,
    next: Option<u16>,
}

impl Reserved {
    /// Reserves the block of `port`. Returns whether that succeeded and the port is unused.
    fn claim(&mut self, port: u16) -> bool {
        let first = port - port % BLOCK_LEN;
        if self.blocks.iter().all(|(owned, _)| *owned != first) {
            let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) else {
                return false;
            };
            self.blocks.push((first, socket));
        }
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
    }
}
