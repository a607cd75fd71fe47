//! Gives the error of shared work to each of its waiters.
//!
//! An [`Error`] cannot be cloned, because the causes of store errors have any type. So a waiter gets a copy, which has
//! the same text, and keeps those causes that callers act on.

use std::sync::Arc;

use crate::storage::Error;
use crate::storage::frame::Damaged;
use crate::storage::placement::LostInExpress;
use crate::store::{self, BoxedError};

impl Error {
    /// Takes the error out of its [`Arc`], or copies it if other waiters still need it.
    pub(crate) fn unshare(shared: Arc<Self>) -> Self {
        Arc::try_unwrap(shared).unwrap_or_else(|shared| copy(&shared))
    }
}

fn copy(error: &Error) -> Error {
    match error {
        Error::Store(error) => Error::Store(copy_of_store(error)),
        Error::Damaged { key, source } => Error::damaged(key, source.clone()),
        Error::NewerFormat { key, min_writer } => Error::NewerFormat {
            key: key.clone(),
            min_writer: *min_writer,
        },
        Error::Invariant { key, why } => Error::Invariant {
            key: key.clone(),
            why: why.clone(),
        },
        Error::Expired { key } => Error::Expired { key: key.clone() },
        Error::Indefinite { key, why, source } => Error::Indefinite {
            key: key.clone(),
            why,
            source: source.as_deref().map(copy_of_store).map(Box::new),
        },
    }
}

fn copy_of_store(error: &store::Error) -> store::Error {
    match error {
        store::Error::Conflict { operation, key } => store::Error::conflict(*operation, key),
        store::Error::Refused {
            operation,
            key,
            source,
        } => store::Error::refused(*operation, key, copy_of_source(source)),
        store::Error::Indefinite {
            operation,
            key,
            source,
        } => store::Error::indefinite(*operation, key, copy_of_source(source)),
    }
}

fn copy_of_source(source: &BoxedError) -> BoxedError {
    if source.is::<LostInExpress>() {
        Box::new(LostInExpress)
    } else if let Some(damaged) = source.downcast_ref::<Damaged>() {
        Box::new(damaged.clone())
    } else {
        store::copy_of_source(source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::placement::is_lost;
    use crate::store::Operation::Get;
    use crate::types::error::describe;

    #[test]
    fn a_copy_has_the_text_and_the_kind_of_its_error() {
        let lost = store::Error::refused(Get, "key", LostInExpress);
        assert!(is_lost(&copy_of_store(&lost)));
        let nested = Error::Store(store::Error::indefinite(Get, "key", lost));
        assert_eq!(describe(&copy(&nested)), describe(&nested));
    }
}
