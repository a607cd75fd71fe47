//! Decides which URLs and addresses a webhook may call.
//!
//! Clients choose the URL, so without this check they could reach the server's private network through it (server-side
//! request forgery). By default, only public addresses over HTTPS are allowed. The operator can allow further hosts,
//! but a function never calls loopback, where its runtime API listens.
//!
//! [`Receivers::parse`] does not resolve names. The caller must pass the addresses to which it really connects to
//! [`Reach::check`], because DNS can answer differently each time.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use reqwest::Url;

const URL_BYTES_MAX: usize = 2_048;
const ADVICE: &str = "the operator can allow the host with --webhook-hosts";

/// Networks of IPv4 that are not public, with the lengths of their prefixes.
const SPECIAL_V4: [([u8; 4], u32); 14] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

/// Whether receivers may have loopback addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loopback {
    /// Loopback is allowed. This is for a server that only the programs of its own machine can reach.
    Allowed,
    /// Loopback is allowed only if the operator names the host, like other private addresses.
    #[default]
    IfNamed,
    /// Loopback is never allowed. This is for functions, whose runtime API listens there.
    Never,
}

/// Receivers that are allowed besides public ones with `https`.
#[derive(Clone, Debug, Default)]
pub struct Receivers {
    /// Result of [`Receivers::parse_hosts`].
    pub(crate) hosts: Vec<String>,
    pub(crate) loopback: Loopback,
}

/// Addresses that the host of a URL may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Public,
    Loopback,
    NotLoopback,
    Any,
}

impl Receivers {
    /// Parses hosts that are separated by commas.
    pub(crate) fn parse_hosts(list: &str) -> Result<Vec<String>, String> {
        let refused = |host| {
            format!("contains {host:?}; a host must look like `mailer.internal` or `10.1.2.3:8080`")
        };
        let hosts = list
            .split(',')
            .map(str::trim)
            .filter(|host| !host.is_empty());
        hosts
            .map(|host| Self::parse_host(host).ok_or_else(|| refused(host)))
            .collect()
    }

    /// Checks a host with an optional port, and spells it as URLs do.
    fn parse_host(text: &str) -> Option<String> {
        if text.contains(['/', '\\', '@', '?', '#', '*']) {
            return None;
        }
        let url = Url::parse(&format!("http://{text}")).ok()?;
        match text
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok())
        {
            Some(port) => Some(format!("{}:{port}", url.host_str()?)),
            None => url.host_str().map(str::to_owned),
        }
    }

    /// Checks a URL, and returns which addresses its host may resolve to. A literal address is checked at once.
    pub(super) fn parse(&self, text: &str) -> Result<(Url, Reach), String> {
        if text.len() > URL_BYTES_MAX {
            return Err(format!(
                "it must be at most {URL_BYTES_MAX} bytes long, got {}",
                text.len()
            ));
        }
        let url = Url::parse(text)
            .map_err(|why| format!("it must look like https://example.com/path ({why})"))?;
        let ("http" | "https", Some(host), Some(port)) =
            (url.scheme(), url.host_str(), url.port_or_known_default())
        else {
            return Err("it must begin with https://".to_owned());
        };
        if !url.username().is_empty() || url.password().is_some() {
            return Err("it must not contain a user or password".to_owned());
        }
        let literal = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let is_named = self
            .hosts
            .iter()
            .any(|named| named == host || *named == format!("{host}:{port}"));
        let is_local = host == "localhost" || literal.is_some_and(|address| address.is_loopback());
        let reach = match self.loopback {
            Loopback::Never if is_named => Reach::NotLoopback,
            _ if is_named => Reach::Any,
            Loopback::Allowed if is_local => Reach::Loopback,
            _ if url.scheme() == "https" => Reach::Public,
            _ => return Err(format!("it must begin with https://; {ADVICE}")),
        };
        literal.map_or(Ok(()), |address| reach.check(host, &[address]))?;
        Ok((url, reach))
    }
}

impl Reach {
    /// Checks all addresses of a host. The error does not show them, because they may be internal.
    pub(super) fn check(self, host: &str, addresses: &[IpAddr]) -> Result<(), String> {
        let is_own = |address: &IpAddr| {
            address.to_canonical().is_loopback() || address.to_canonical().is_unspecified()
        };
        match self {
            _ if addresses.is_empty() => Err(format!("`{host}` has no address")),
            Self::Public if !addresses.iter().copied().all(is_public) => Err(format!(
                "`{host}` has an address that is not public; {ADVICE}"
            )),
            Self::Loopback if !addresses.iter().all(is_own) => {
                Err(format!("`{host}` is not a loopback address"))
            }
            Self::NotLoopback if addresses.iter().any(is_own) => Err(format!(
                "`{host}` is a loopback address, which a function never calls"
            )),
            _ => Ok(()),
        }
    }
}

fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    SPECIAL_V4.iter().all(|(network, bits)| {
        (address.to_bits() ^ u32::from_be_bytes(*network)).leading_zeros() < *bits
    })
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    match address.segments() {
        // NAT64 and 6to4 contain an IPv4 address.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            is_public_v4(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)))
        }
        // Teredo and other protocols, documentation, and ISATAP.
        [0x2001, 0..0x200 | 0xdb8, ..]
        | [0x3fff, 0..0x1000, ..]
        | [.., 0 | 0x200, 0x5efe, _, _] => false,
        [first, ..] => (0x2000..0x4000).contains(&first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a URL whose name has these addresses. Nothing is resolved or called.
    fn check(receivers: &Receivers, url: &str, resolved: &[&str]) -> Result<(), String> {
        let (url, reach) = receivers.parse(url)?;
        let addresses: Vec<_> = resolved
            .iter()
            .map(|address| address.parse().unwrap())
            .collect();
        url.domain()
            .map_or(Ok(()), |host| reach.check(host, &addresses))
    }

    #[test]
    fn every_address_of_a_name_must_be_public() {
        let check =
            |resolved: &[&str]| check(&Receivers::default(), "https://hooks.example/a", resolved);
        for public in
            "11.0.0.0 100.128.0.0 172.32.0.0 223.255.255.255 2a00::1 ::ffff:11.0.0.1 64:ff9b::b00:1"
                .split(' ')
        {
            assert_eq!(check(&[public]), Ok(()), "{public}");
        }
        let others = "0.0.0.0 10.255.255.255 100.127.0.1 127.0.0.2 169.254.1.1 172.31.0.1 192.168.0.1 198.19.0.1 224.0.0.1 \
            255.255.255.255 :: ::1 fd00::1 fe80::1 ff02::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::a00:1 64:ff9b:1::1 2002:7f00:1:: \
            2001::1 2001:db8::1 2a00::5efe:a00:1";
        for other in others.split(' ') {
            assert!(
                check(&["11.0.0.1", other])
                    .unwrap_err()
                    .contains("not public"),
                "{other}"
            );
        }
        assert!(check(&[]).is_err());
    }

    #[test]
    fn a_url_needs_https_no_user_and_no_private_address_in_any_spelling() {
        let table = [
            ("http://10.0.0.1/hook", "https://"),
            ("http://hooks.example", "https://"),
            ("ftp://hooks.example", "https://"),
            ("hooks.example/a", "look like"),
            ("https://me@hooks.example", "user"),
            ("https://2130706433", "not public"),
            ("https://0x7f.1", "not public"),
            ("https://[::ffff:127.0.0.1]", "not public"),
        ];
        for (url, why) in table {
            assert!(
                check(&Receivers::default(), url, &["11.0.0.1"])
                    .unwrap_err()
                    .contains(why),
                "{url}"
            );
        }
    }

    #[test]
    fn named_hosts_may_be_private_and_a_function_never_calls_loopback() {
        let hosts = ["Mail.Internal", "10.1.2.3:80", "[::1]"]
            .map(|host| Receivers::parse_host(host).unwrap());
        let table = [
            ("http://mail.internal:81", "10.0.0.1", [true, true, true]),
            ("http://mail.internal", "127.0.0.1", [true, true, false]),
            ("https://a.mail.internal", "10.0.0.1", [false, false, false]),
            ("http://10.1.2.3", "10.1.2.3", [true, true, true]),
            ("http://10.1.2.3:81", "10.1.2.3", [false, false, false]),
            ("http://[::1]:81", "::1", [true, true, false]),
            ("http://localhost:81", "127.0.0.1", [true, false, false]),
            ("http://localhost:81", "10.0.0.1", [false, false, false]),
        ];
        for (url, address, expected) in table {
            let allows = |loopback| {
                check(
                    &Receivers {
                        hosts: hosts.to_vec(),
                        loopback,
                    },
                    url,
                    &[address],
                )
                .is_ok()
            };
            assert_eq!(
                [Loopback::Allowed, Loopback::IfNamed, Loopback::Never].map(allows),
                expected,
                "{url}"
            );
        }
        for bad in ["", "http://a", "*.internal", "a:b", "a b"] {
            assert_eq!(Receivers::parse_host(bad), None, "{bad}");
        }
    }
}
