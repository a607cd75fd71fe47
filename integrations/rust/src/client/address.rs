//! The address of a server or function.

use std::fmt;
use std::net::IpAddr;

use reqwest::Url;

use crate::runtime::proxy;

/// A URL without `/v1` or a slash at its end. It has no password or link, so an error may quote it.
#[derive(Clone, Debug, Default)]
pub struct Address {
    url: String,
    pub(super) is_loopback: bool,
}

impl Address {
    /// What [`Self::parse`] accepts. An error must not repeat a refused text, because that may contain a secret.
    pub const FORM: &str =
        "an address such as http://127.0.0.1:4437, without a user name, `?` or `#`";

    /// Parses a URL; `None` unless it has the [form](Self::FORM) of an address.
    pub fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok().filter(is_address)?;
        let host = url.host_str()?.trim_matches(['[', ']']);
        let address = url.as_str().trim_end_matches('/');
        Some(Self {
            url: address.trim_suffix("/v1").to_owned(),
            is_loopback: host == "localhost"
                || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()),
        })
    }

    /// Adds the proxy, if requests to this address use one, to the reason of a failure.
    pub(super) fn with_route(&self, reason: String) -> String {
        if self.is_loopback {
            return reason;
        }
        proxy::with_route(reason, &self.url)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.url.starts_with("https:")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

fn is_address(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && !url.authority().contains('@')
        && !url.as_str().contains(['?', '#'])
}
