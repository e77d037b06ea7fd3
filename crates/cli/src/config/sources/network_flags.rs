//! The flags for the allow-lists and the trusted proxies.

use clap::Args;
use figment::value::Value;

use super::Flag;

/// The flags that restrict addresses.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Allowed addresses")]
pub(crate) struct NetworkFlags {
    /// Accept clients only from these networks or addresses, such as 192.0.2.0/24. Separate them
    /// with commas or repeat the flag.
    #[arg(long, value_name = "CIDR", value_parser = not_blank)]
    allow_from: Vec<String>,

    /// Accept connections to the peer port only from these networks or addresses.
    #[arg(long, value_name = "CIDR", value_parser = not_blank)]
    peer_allow_from: Vec<String>,

    /// Take the client's address from X-Forwarded-For if a request comes from this network or
    /// address. Can be repeated.
    #[arg(long, value_name = "CIDR", value_parser = not_blank)]
    trusted_proxy: Vec<String>,
}

/// Rejects an empty value. It usually comes from an unset shell variable, and would allow everyone.
fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim().is_empty() {
        true => Err("the list is empty; name a network, or omit the flag"),
        false => Ok(text.to_owned()),
    }
}

impl NetworkFlags {
    pub(super) fn values(&self) -> [Flag; 3] {
        let list = |items: &[String]| (!items.is_empty()).then(|| Value::from(items.join(",")));
        let (peers, proxies) = (list(&self.peer_allow_from), list(&self.trusted_proxy));
        [
            ("--allow-from", "allow_from", list(&self.allow_from)),
            ("--peer-allow-from", "cluster.peer_allow_from", peers),
            ("--trusted-proxy", "http.trusted_proxies", proxies),
        ]
    }
}
