//! Reasons why a valid call is not permitted, which the APIs answer with 403.
//!
//! The public [`Error`] cannot get another variant, and the APIs call the same public methods as
//! Rust programs. So a denial passes these methods as the message of [`Error::Invalid`]. Only this
//! file knows that message: it writes it, and reads the denial back with the same constants.

use crate::service::error::Error;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};

const IS_PROTECTED: &str = " is protected: ";
const UNTIL_LIFTED: &str = " until the protection is lifted";
const BEFORE_FEED_NAME: &str = "stream `";
const AFTER_FEED_NAME: &str =
    "` is a feed, which can only be read; change or remove it at `/feed` of its basin or bucket";
const FEED_NOT_COVERED: &str = "this stream is a feed: the token or link must cover all streams, \
    or the read must have the query parameter `prefix` with a value that it covers";

/// Why a valid call is not permitted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    /// The protection of a basin or bucket refuses a removal.
    #[error("{container}{IS_PROTECTED}{refusal}{UNTIL_LIFTED}")]
    Protected {
        container: ContainerName,
        /// What cannot be done, such as "its streams cannot be deleted".
        refusal: String,
    },
    /// The call would change or fork this feed.
    #[error("{BEFORE_FEED_NAME}{0}{AFTER_FEED_NAME}")]
    ReadOnly(StreamName),
    /// The caller may not see all events of a feed.
    #[error("{FEED_NOT_COVERED}")]
    FeedNotCovered,
}

impl Denial {
    /// The denial that has exactly this message, from its first character to its last.
    fn parse(message: &str) -> Option<Self> {
        if message == FEED_NOT_COVERED {
            return Some(Self::FeedNotCovered);
        }
        if let Some(rest) = message.strip_prefix(BEFORE_FEED_NAME) {
            let feed = rest.strip_suffix(AFTER_FEED_NAME)?;
            return StreamName::try_from(feed).ok().map(Self::ReadOnly);
        }
        let rest = message.strip_suffix(UNTIL_LIFTED)?;
        let (container, refusal) = rest.split_once(IS_PROTECTED)?;
        Some(Self::Protected {
            container: parse_container(container)?,
            refusal: refusal.to_owned(),
        })
    }
}

/// The basin or bucket that is displayed as exactly this text.
fn parse_container(text: &str) -> Option<ContainerName> {
    let name = text.split('`').nth(1)?;
    let basin = BasinName::try_from(name).map(ContainerName::Basin);
    let bucket = BucketName::try_from(name).map(ContainerName::Bucket);
    [basin, bucket]
        .into_iter()
        .flatten()
        .find(|container| container.to_string() == text)
}

impl From<Denial> for Error {
    fn from(denial: Denial) -> Self {
        Self::Invalid(denial.to_string())
    }
}

impl Error {
    /// Why the call is not permitted, if that is its only fault.
    pub(crate) fn denial(&self) -> Option<Denial> {
        match self {
            Self::Invalid(message) => Denial::parse(message),
            _ => None,
        }
    }

    /// The error for an invalid request, whose message may quote the request. It is never a
    /// denial: a message that would pass for one gets a full stop.
    pub(crate) fn invalid(mut why: String) -> Self {
        if Denial::parse(&why).is_some() {
            why.push('.');
        }
        Self::Invalid(why)
    }

    /// The error of [`Denial::ReadOnly`].
    pub(crate) fn read_only(feed: &StreamName) -> Self {
        Denial::ReadOnly(feed.clone()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protected(container: ContainerName) -> Denial {
        Denial::Protected {
            container,
            refusal: "it cannot be deleted".to_owned(),
        }
    }

    fn protected_basin() -> Denial {
        let name = BasinName::try_from("orders-eu").unwrap();
        protected(ContainerName::Basin(name))
    }

    fn protected_bucket(name: &str) -> Denial {
        protected(ContainerName::Bucket(BucketName::try_from(name).unwrap()))
    }

    fn read_only(feed: &str) -> Denial {
        Denial::ReadOnly(StreamName::try_from(feed).unwrap())
    }

    fn denials() -> [Denial; 6] {
        [
            protected_basin(),
            protected_bucket("orders-eu"),
            protected_bucket("my_bucket"),
            read_only("changes"),
            read_only("basin `orders-eu` is protected: `"),
            Denial::FeedNotCovered,
        ]
    }

    #[test]
    fn every_denial_is_read_back_from_its_public_error() {
        for denial in denials() {
            let error = Error::from(denial.clone());
            assert!(matches!(error, Error::Invalid(_)));
            let is_protected = matches!(denial, Denial::Protected { .. });
            let is_read_only = matches!(denial, Denial::ReadOnly(_));
            assert_eq!(error.is_protected(), is_protected);
            assert_eq!(error.is_read_only(), is_read_only);
            assert_eq!(error.denial(), Some(denial));
        }
    }

    #[test]
    fn denials_have_the_messages_of_earlier_releases() {
        assert_eq!(
            Error::from(protected_basin()).to_string(),
            "basin `orders-eu` is protected: it cannot be deleted until the protection is lifted"
        );
        assert_eq!(
            Error::from(read_only("changes")).to_string(),
            "stream `changes` is a feed, which can only be read; change or remove it at `/feed` \
             of its basin or bucket"
        );
        assert_eq!(
            Error::from(Denial::FeedNotCovered).to_string(),
            "this stream is a feed: the token or link must cover all streams, or the read must \
             have the query parameter `prefix` with a value that it covers"
        );
    }

    #[test]
    fn a_message_that_only_ends_like_a_denial_is_no_denial() {
        for denial in denials() {
            let error = Error::Invalid(format!("unknown tag: {denial}"));
            assert_eq!(error.denial(), None);
        }
    }

    #[test]
    fn no_text_of_a_request_turns_an_invalid_request_into_a_denial() {
        for denial in denials() {
            for why in [
                denial.to_string(),
                format!("stream `orders` has no tag {denial}"),
            ] {
                assert_eq!(Error::invalid(why).denial(), None);
            }
        }
    }

    #[test]
    fn an_ordinary_message_is_not_changed() {
        let why = "stream `orders` has no position 7";
        assert_eq!(Error::invalid(why.to_owned()).to_string(), why);
    }

    #[test]
    fn no_other_variant_is_a_denial() {
        let error = Error::RateLimited(protected_basin().to_string());
        assert_eq!(error.denial(), None);
    }
}
