//! Names the proxy of a request, for error messages.
//!
//! The HTTP clients take their proxy from variables, but their errors name only the target. So a dead proxy would look
//! like a dead store. This module asks the same matcher as those clients. Its texts never contain the proxy's user or
//! password.

use std::env;

use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;

// Of each pair, the clients read only the first variable that is set.
const FOR_HTTPS: [&str; 2] = ["HTTPS_PROXY", "https_proxy"];
const FOR_HTTP: [&str; 2] = ["HTTP_PROXY", "http_proxy"];
const FOR_ALL: [&str; 2] = ["ALL_PROXY", "all_proxy"];

/// A variable that names a proxy.
struct Variable {
    name: &'static str,
    url: String,
}

impl Variable {
    #[allow(
        clippy::disallowed_methods,
        reason = "the HTTP clients read these variables, but do not tell which one they use"
    )]
    fn read(names: [&'static str; 2]) -> Option<Self> {
        let (name, url) = names
            .into_iter()
            .find_map(|name| Some((name, env::var(name).ok()?)))?;
        (!url.is_empty()).then_some(Self { name, url })
    }

    fn all() -> impl Iterator<Item = Self> {
        [FOR_HTTPS, FOR_HTTP, FOR_ALL]
            .into_iter()
            .filter_map(Self::read)
    }

    fn is_valid(&self) -> bool {
        Matcher::builder()
            .all(self.url.clone())
            .build_strict()
            .is_ok()
    }

    /// The host and port of the proxy. A URL parser would mistake a part of a password with `/` or `#` for them.
    fn address(&self) -> String {
        let (scheme, rest) = self.url.split_once("://").unwrap_or(("http", &self.url));
        let after_password = rest.rsplit('@').next().unwrap_or_default();
        let url: Uri = format!("http://{after_password}")
            .parse()
            .unwrap_or_default();
        let default_port = if scheme == "https" { 443 } else { 80 };
        format!(
            "{}:{}",
            url.host().unwrap_or_default(),
            url.port_u16().unwrap_or(default_port)
        )
    }
}

/// Whether any variable names a proxy.
pub fn is_configured() -> bool {
    Variable::all().next().is_some()
}

/// The variables that the HTTP clients ignore, because they cannot parse their values.
pub fn ignored_variables() -> impl Iterator<Item = &'static str> {
    Variable::all()
        .filter(|variable| !variable.is_valid())
        .map(|variable| variable.name)
}

/// Says which proxy gets the requests to a URL, and how to avoid it. `None` if they are sent directly.
pub fn describe_route(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    Matcher::from_env().intercept(&url)?;
    let for_scheme = if url.scheme_str() == Some("https") {
        FOR_HTTPS
    } else {
        FOR_HTTP
    };
    let variable = [for_scheme, FOR_ALL]
        .into_iter()
        .filter_map(Variable::read)
        .find(Variable::is_valid)?;
    Some(format!(
        "requests go through the proxy {} in {}: check that proxy, or add `{}` to NO_PROXY, without a port",
        variable.address(),
        variable.name,
        url.host()?.trim_matches(['[', ']'])
    ))
}

/// Adds the proxy, if there is one, to the reason why a request to a URL has failed.
pub fn with_route(reason: String, url: &str) -> String {
    match describe_route(url) {
        Some(route) => format!("{reason}; {route}"),
        None => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_proxy_has_no_part_of_its_password() {
        for (url, address) in [
            ("proxy:3128", "proxy:3128"),
            ("https://proxy/", "proxy:443"),
            ("ann:hush@[::1]:3128", "[::1]:3128"),
            ("http://ann:hu@sh@proxy:3128/", "proxy:3128"),
            ("http://ann:1234/hush@proxy:3128", "proxy:3128"),
            ("http://ann:hu#sh@proxy", "proxy:80"),
        ] {
            let variable = Variable {
                name: "HTTP_PROXY",
                url: url.to_owned(),
            };
            assert_eq!(variable.address(), address);
        }
    }
}
