//! Parses the settings of a variant, such as `binary=old,nodes=6,shape=sdk+ttl`.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ValueEnum;

use crate::cluster::Program;

pub(crate) const HELP: &str = "\
Settings are KEY=VALUE pairs, separated by commas:
  name=TEXT       The label in the results.
  binary=PATH     The build of Ringwood. The default is --binary.
  valkey=PATH     Run this Valkey server instead.
  kvrocks=PATH    Run this Kvrocks server instead, on one node.
  flags=WORDS     Further flags of each server, separated by spaces.
  nodes=N         The size of the cluster. The default is 3, or 1 for Redis loads.
  connections=N   Connections per node. The default is 20, or 50 for Redis loads.
  shards=N        The shards of the strong namespace of HTTP loads. The default is 1.
  keep=SECONDS    The time for which that namespace keeps past versions. By default, it keeps none.
  versions=N      How often each key is stored before the HTTP loads. The default is 1.
  at=N            Pages read the moment at which every key had its Nth version. It needs keep.
  ttl=SECONDS     The TTL of the shape `ttl`. The default is 3600.
  shape=A+B       `bare`, or any of sdk, token, tls, peer-tls, ttl and zipf.
                  The default is sdk+token+tls+ttl+zipf, or bare for Redis loads.";

/// A part of the shape of requests.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Feature {
    /// The headers of an SDK, including the idempotency key of a put.
    Sdk,
    Token,
    /// TLS between the clients and the nodes.
    Tls,
    /// Mutual TLS between the nodes.
    PeerTls,
    Ttl,
    /// Keys follow a Zipf distribution, instead of a uniform one.
    Zipf,
}

pub(crate) struct Settings {
    pub(super) name: String,
    pub(super) binary: PathBuf,
    /// The program of `binary`, unless it is Ringwood.
    pub(super) peer: Option<Program>,
    pub(super) speaks_redis: bool,
    pub(super) flags: Vec<String>,
    pub(super) nodes: usize,
    pub(super) connections: usize,
    pub(super) shards: u32,
    pub(super) keep: Option<u64>,
    pub(super) versions: u64,
    pub(super) at: Option<u64>,
    ttl: u64,
    shape: Vec<Feature>,
}

impl Settings {
    /// Applies the `common` settings to the defaults, and then the variant's `own`.
    pub(crate) fn parse(
        binary: &Path,
        speaks_redis: bool,
        common: &str,
        own: &str,
    ) -> Result<Self> {
        use Feature::{Sdk, Tls, Token, Ttl, Zipf};
        let (nodes, connections, shape) = match speaks_redis {
            true => (1, 50, Vec::new()),
            false => (3, 20, vec![Sdk, Token, Tls, Ttl, Zipf]),
        };
        let mut settings = Self {
            name: own.into(),
            binary: binary.into(),
            peer: None,
            speaks_redis,
            flags: Vec::new(),
            nodes,
            connections,
            shards: 1,
            keep: None,
            versions: 1,
            at: None,
            ttl: 3600,
            shape,
        };
        for pair in common
            .split_terminator(',')
            .chain(own.split_terminator(','))
        {
            settings
                .set(pair)
                .with_context(|| format!("the setting `{pair}` is invalid"))?;
        }
        let needs_http = [Sdk, Token, Tls].iter().any(|&one| settings.has(one));
        ensure!(
            !(speaks_redis && needs_http),
            "the shapes sdk, token and tls need an HTTP load"
        );
        ensure!(
            speaks_redis || settings.peer.is_none(),
            "Valkey and Kvrocks need a Redis load"
        );
        ensure!(
            settings.peer != Some(Program::Kvrocks) || settings.nodes == 1,
            "Kvrocks runs only on one node"
        );
        ensure!(
            settings.at <= settings.keep.and(Some(settings.versions)),
            "at needs keep, and must not exceed versions"
        );
        Ok(settings)
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.shape.contains(&feature)
    }

    pub(crate) fn ttl(&self) -> Option<u64> {
        self.has(Feature::Ttl).then_some(self.ttl)
    }

    fn set(&mut self, pair: &str) -> Result<()> {
        let (key, value) = pair.split_once('=').context("expected KEY=VALUE")?;
        match key {
            "name" => self.name = value.into(),
            "binary" => (self.binary, self.peer) = (value.into(), None),
            "valkey" => (self.binary, self.peer) = (value.into(), Some(Program::Valkey)),
            "kvrocks" => (self.binary, self.peer) = (value.into(), Some(Program::Kvrocks)),
            "flags" => self.flags.extend(value.split_whitespace().map(Into::into)),
            "nodes" => self.nodes = value.parse::<NonZeroUsize>()?.get(),
            "connections" => self.connections = value.parse::<NonZeroUsize>()?.get(),
            "shards" => self.shards = value.parse()?,
            "keep" => self.keep = Some(value.parse()?),
            "versions" => self.versions = value.parse::<NonZeroU64>()?.get(),
            "at" => self.at = Some(value.parse::<NonZeroU64>()?.get()),
            "ttl" => self.ttl = value.parse::<NonZeroU64>()?.get(),
            "shape" if value == "bare" => self.shape.clear(),
            "shape" => {
                let parse = |name| {
                    Feature::from_str(name, false).map_err(|_| anyhow!("unknown shape `{name}`"))
                };
                self.shape = value.split('+').map(parse).collect::<Result<_>>()?;
            }
            _ => bail!("unknown key; --help lists the settings"),
        }
        Ok(())
    }
}
