//! Requests to a bucket and their responses, as values that a transport can count, delay and drop.

use std::ops::Range;

use bytes::Bytes;
use leat::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};

use super::Fault;

/// One call of a [`Store`].
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The key of the object, the target of a copy, or the prefix of a list.
    pub(crate) key: String,
    pub(crate) action: Action,
}

/// A method of [`Store`], with its arguments apart from the key.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Get,
    GetIfChanged(ETag),
    GetRange(Range<u64>),
    Put(Bytes),
    Create(Bytes),
    Replace(Bytes, ETag),
    CopyFrom(String),
    Delete,
    List(ListQuery),
}

/// The result of a request that has succeeded.
#[derive(Debug)]
pub(crate) enum Response {
    Object(Option<Object>),
    Fetched(Fetched),
    Part(Option<Bytes>),
    Written(ETag),
    /// Whether the source of the copy exists.
    Copied(bool),
    Deleted,
    Listed(Vec<Listed>),
}

impl Request {
    pub(crate) fn operation(&self) -> Operation {
        match self.action {
            Action::Get | Action::GetIfChanged(_) => Operation::Get,
            Action::GetRange(_) => Operation::GetRange,
            Action::Put(_) => Operation::Put,
            Action::Create(_) => Operation::Create,
            Action::Replace(..) => Operation::Replace,
            Action::CopyFrom(_) => Operation::Copy,
            Action::Delete => Operation::Delete,
            Action::List(_) => Operation::List,
        }
    }

    /// Panics if the bucket policy denies this request to a process.
    pub(crate) fn assert_is_allowed(&self) {
        if matches!(self.action, Action::Put(_) | Action::CopyFrom(_)) {
            crate::bucket_policy::assert_allows_put(&self.key);
        }
    }

    /// The error that the sender gets if this request meets the fault. It is `None` if the fault leaves the response as it is.
    pub(crate) fn error_of(&self, fault: Fault) -> Option<Error> {
        let operation = self.operation();
        let key = self.key.clone();
        let source = "injected".into();
        match fault {
            Fault::Unavailable | Fault::DropAfterApply | Fault::ApplyLate(_) => {
                Some(Error::Indefinite {
                    operation,
                    key,
                    source,
                })
            }
            Fault::Refused => Some(Error::Refused {
                operation,
                key,
                source,
            }),
            Fault::Conflict | Fault::SentTwice | Fault::SentTwiceBeforeHeldGet => {
                Some(Error::Conflict { operation, key })
            }
            _ => None,
        }
    }

    /// Removes the submissions for a later epoch from the response to a LIST, because release 0.3.0 does not take them.
    pub(crate) fn hide_early_submissions(&self, mut response: Response) -> Response {
        if let (Action::List(query), Response::Listed(listed)) = (&self.action, &mut response)
            && let Some(oldest) = query.start_after.as_deref().and_then(epoch_in_inbox)
        {
            // The listing begins two epochs before the open one, or else at the first.
            let open = if oldest == 0 { 0 } else { oldest + 2 };
            listed.retain(|object| epoch_in_inbox(&object.key).is_none_or(|epoch| epoch <= open));
        }
        response
    }

    /// Calls the method of the store that this request names.
    pub(super) async fn call(self, store: &dyn Store) -> Result<Response> {
        let key = &self.key;
        Ok(match self.action {
            Action::Get => Response::Object(store.get(key).await?),
            Action::GetIfChanged(etag) => {
                Response::Fetched(store.get_if_changed(key, &etag).await?)
            }
            Action::GetRange(range) => Response::Part(store.get_range(key, range).await?),
            Action::Put(bytes) => Response::Written(store.put(key, bytes).await?),
            Action::Create(bytes) => Response::Written(store.create(key, bytes).await?),
            Action::Replace(bytes, etag) => {
                Response::Written(store.replace(key, bytes, &etag).await?)
            }
            Action::CopyFrom(from) => Response::Copied(store.copy(&from, key).await?),
            Action::Delete => {
                store.delete(key).await?;
                Response::Deleted
            }
            Action::List(query) => Response::Listed(store.list(query).await?),
        })
    }
}

/// The epoch in the key of a submission, or in the prefix of an epoch.
fn epoch_in_inbox(key: &str) -> Option<u64> {
    let (_, below_inbox) = key.split_once("inbox/")?;
    u64::from_str_radix(below_inbox.split('/').nth(2)?, 16).ok()
}
