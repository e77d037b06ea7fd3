//! A client that keeps one connection to one node, and does one request after another.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use ringwood_testkit::ensure_settled;

use crate::cluster::Program;
use crate::grpc::Grpc;
use crate::http::Connection;
use crate::protobuf::field;
use crate::valkey::Valkey;

pub(crate) enum Client {
    Ringwood(Connection),
    Etcd(Grpc),
    Valkey(Valkey),
}

impl Client {
    /// To a node that is given up when it says nothing for so long.
    pub(crate) fn connect(program: Program, node: SocketAddr, patience: Duration) -> Result<Self> {
        Ok(match program {
            Program::Ringwood | Program::Single => {
                Self::Ringwood(Connection::open(node, patience)?)
            }
            Program::Etcd => Self::Etcd(Grpc::connect(node, patience)?),
            Program::Valkey | Program::Kvrocks => Self::Valkey(Valkey::connect(node, patience)?),
        })
    }

    /// Returns once it is on the disks of a majority.
    pub(crate) fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        match self {
            Self::Ringwood(http) => http.ask("PUT", &format!("/kv/{key}"), value).map(drop),
            Self::Etcd(grpc) => {
                let request = [field(1, key.as_bytes()), field(2, value)].concat();
                grpc.ask("/etcdserverpb.KV/Put", &request).map(drop)
            }
            Self::Valkey(valkey) => valkey.call(&[b"SET", key.as_bytes(), value]).map(drop),
        }
    }

    /// An error as long as not all nodes have what they are to have.
    pub(crate) fn whole(&mut self, nodes: usize) -> Result<()> {
        if let Self::Valkey(valkey) = self {
            return valkey.check_replicas(nodes - 1);
        }
        // Members of etcd are one from the start, or do not answer.
        if let Self::Ringwood(http) = self {
            let summary = http.ask("GET", "/v1/cluster", b"")?;
            ensure_settled(&serde_json::from_slice(&summary)?, nodes)?;
        }
        Ok(())
    }
}
