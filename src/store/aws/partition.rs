//! Partitions of AWS: groups of regions with their own domain (*pure*).
//!
//! The `object_store` library knows only the standard one. The SDK knows all, but does not export them.
//!
//! A region with an unknown prefix counts as standard, so a new partition needs a row here or an explicit endpoint.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Partition {
    /// Name in ARNs.
    pub(crate) name: &'static str,
    /// End of host names.
    pub(crate) domain: &'static str,
}

/// Prefix of the regions, name and domain of the other partitions.
const OTHERS: [(&str, &str, &str); 7] = [
    ("cn-", "aws-cn", "amazonaws.com.cn"),
    ("eusc-", "aws-eusc", "amazonaws.eu"),
    ("us-gov-", "aws-us-gov", "amazonaws.com"),
    ("us-iso-", "aws-iso", "c2s.ic.gov"),
    ("us-isob-", "aws-iso-b", "sc2s.sgov.gov"),
    ("eu-isoe-", "aws-iso-e", "cloud.adc-e.uk"),
    ("us-isof-", "aws-iso-f", "csp.hci.ic.gov"),
];

impl Partition {
    pub(crate) const STANDARD: Self = Self {
        name: "aws",
        domain: "amazonaws.com",
    };

    pub(crate) fn of(region: &str) -> Self {
        let found = OTHERS
            .into_iter()
            .find(|(prefix, ..)| region.starts_with(prefix));
        found.map_or(Self::STANDARD, |(_, name, domain)| Self { name, domain })
    }
}
