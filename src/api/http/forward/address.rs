//! Checks the URL under which a server advertises itself.

use std::net::IpAddr;

/// Warns of a URL at which no other server can reach this one. The server still works, but loses the savings of forwarding.
pub(super) fn warn_if_unusable(url: &str) {
    if !can_be_address(url) {
        tracing::warn!(
            "--advertise is `{url}`, which has no valid host and port, so other servers cannot forward appends to this \
             one. If it has a placeholder, define that variable"
        );
    }
}

/// Whether a URL has an IP address that names one machine, or a name that DNS could resolve.
fn can_be_address(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else {
        return false;
    };
    let host = url.host_str().unwrap_or_default();
    let is_reachable = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        Err(_) => host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    is_reachable && url.port() != Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_or_a_wildcard_cannot_be_an_address() {
        for host in [
            "10.0.0.7:4437",
            "[fd00::7]:4437",
            "leat_1",
            "Leat-0.leat.svc:80",
        ] {
            assert!(can_be_address(&format!("http://{host}")), "{host}");
        }
        for host in [
            "$(POD_IP):4437",
            "${POD_IP}:4437",
            "$POD_IP",
            "%POD_IP%:4437",
            "{{ip}}:4437",
            ":4437",
            "leat:$PORT",
            "leat:0",
            "leat:70000",
            "fd00::7:4437",
            "0.0.0.0:4437",
            "[::]:4437",
        ] {
            assert!(!can_be_address(&format!("http://{host}")), "{host}");
        }
    }
}
