//! Orders the servers of `--url` for `--prefer-region`.
//!
//! The commands connect only to the addresses that they were given, so each address is asked for its
//! region. An address that does not respond goes last, so that the command does not wait for it again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::{CONNECT_TIMEOUT, Client, Options};
use crate::outcome::UsageError;

/// How long the other addresses may take after the first one has responded.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns a client that tries the servers in `region` first.
    ///
    /// # Errors
    /// [`UsageError`] if all servers respond and none is in `region`.
    pub fn preferring(&self, region: &str) -> anyhow::Result<Self> {
        let regions = self.regions();
        let options = Options {
            servers: ordered(self.bases(), &regions, region)?,
            ..self.options.clone()
        };
        Ok(Self::new(options)?)
    }

    /// Returns the region of each server that responds in time.
    fn regions(&self) -> Vec<Option<String>> {
        let responses = self.get_from_each(|admin| admin.ring());
        let (mut regions, mut until) = (HashMap::new(), Instant::now() + CONNECT_TIMEOUT);
        while let Ok((server, ring)) = responses.recv_timeout(until - Instant::now()) {
            if let Ok(ring) = ring {
                regions.insert(server.bases()[0].clone(), ring.region);
                until = until.min(Instant::now() + STRAGGLER_WAIT);
            }
        }
        self.bases()
            .iter()
            .map(|url| regions.get(url).cloned())
            .collect()
    }
}

/// Sorts `servers` by their `regions`, in which `None` stands for no response.
fn ordered(
    servers: &[String],
    regions: &[Option<String>],
    preferred: &str,
) -> Result<Vec<String>, UsageError> {
    let is_elsewhere =
        |region: &Option<String>| region.as_ref().is_some_and(|one| one != preferred);
    if regions.iter().all(is_elsewhere) {
        let what = format!("no address of --url leads to the region {preferred:?}");
        return Err(UsageError::new(what).with_help("add such an address, or omit --prefer-region"));
    }
    let mut servers = Vec::from_iter(servers.iter().zip(regions));
    servers.sort_by_key(|(_, region)| (region.is_none(), is_elsewhere(region)));
    Ok(servers.into_iter().map(|(url, _)| url.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_region_comes_first_and_unresponsive_servers_last() {
        let servers = ["a", "b", "c"].map(str::to_owned);
        let regions = [None, Some("eu".to_owned()), Some("us".to_owned())];
        assert_eq!(ordered(&servers, &regions, "us").unwrap(), ["c", "b", "a"]);
        assert_eq!(ordered(&servers, &regions, "ap").unwrap(), ["b", "c", "a"]);
        assert!(ordered(&servers[1..], &regions[1..], "ap").is_err());
    }
}
