//! Wrapper that keeps some objects in a second, faster store.
//!
//! Requests are routed by key prefix, so the layers above see a single store. Nothing is atomic across the two, and
//! either can fail alone. `storage/placement.rs` has the protocol by which a manifest moves between them.

use std::sync::Arc;

use async_trait::async_trait;

use crate::store::{Error, ListQuery, Listed, Operation, Result, Store, delegate};

/// Two stores in one: keys with a certain prefix belong to the express store, all others to the main store.
#[derive(Clone, Debug)]
pub struct WithExpress {
    main: Arc<dyn Store>,
    express: Arc<dyn Store>,
    prefix: &'static str,
    is_read_only: bool,
}

/// A write to a store that is only read.
#[derive(Debug, thiserror::Error)]
#[error("this command changes nothing")]
struct ReadOnly;

impl WithExpress {
    /// Combines two stores.
    #[must_use]
    pub fn new(main: Arc<dyn Store>, express: Arc<dyn Store>, prefix: &'static str) -> Self {
        Self {
            main,
            express,
            prefix,
            is_read_only: false,
        }
    }

    /// Refuses all writes.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self {
            is_read_only: true,
            ..self
        }
    }

    fn of(&self, key: &str) -> &dyn Store {
        if key.starts_with(self.prefix) {
            &*self.express
        } else {
            &*self.main
        }
    }

    /// The store that gets a request, unless the request is a write and writes are refused.
    fn route(&self, operation: Operation, key: &str) -> Result<&dyn Store> {
        let is_read = matches!(
            operation,
            Operation::Get | Operation::GetRange | Operation::List
        );
        if self.is_read_only && !is_read {
            return Err(Error::refused(Operation::Put, key, ReadOnly));
        }
        Ok(self.of(key))
    }
}

#[async_trait]
impl Store for WithExpress {
    delegate!(get, get_if_changed, get_range, put, create, replace, delete => self.route(operation, key)?);

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        if from.starts_with(self.prefix) == to.starts_with(self.prefix) {
            return self.route(Operation::Copy, to)?.copy(from, to).await;
        }
        let Some(object) = self.get(from).await? else {
            return Ok(false);
        };
        self.put(to, object.bytes).await.map(|_| true)
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        if query.prefix.starts_with(self.prefix) || !self.prefix.starts_with(&query.prefix) {
            return self.of(&query.prefix).list(query).await;
        }
        let limit = query.limit;
        let mut all = self.main.list(query.clone()).await?;
        // Narrow the prefix, so that the express store's own store record is not listed.
        let in_express = ListQuery {
            prefix: self.prefix.to_owned(),
            ..query
        };
        all.append(&mut self.express.list(in_express).await?);
        all.sort_by(|a, b| a.key.cmp(&b.key));
        all.truncate(limit);
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::memory;

    #[tokio::test]
    async fn keys_with_the_prefix_are_in_the_second_store_and_all_are_listed_in_order() {
        let main = memory();
        let express = memory();
        let both = WithExpress::new(main.clone(), express.clone(), "express/");
        // The express store has a record of its own.
        express.put("meta/store", Bytes::new()).await.unwrap();
        let keys = ["a", "express/b", "express/c", "f", "z"];
        for key in keys {
            both.put(key, Bytes::new()).await.unwrap();
            let own = if key.starts_with("express/") {
                &express
            } else {
                &main
            };
            assert!(
                own.get(key).await.unwrap().is_some() && both.get(key).await.unwrap().is_some()
            );
        }
        let list = |prefix: &str, start_after: Option<&str>, limit| {
            let query = ListQuery {
                prefix: prefix.to_owned(),
                start_after: start_after.map(str::to_owned),
                limit,
            };
            async {
                both.list(query)
                    .await
                    .unwrap()
                    .into_iter()
                    .map(|listed| listed.key)
                    .collect::<Vec<_>>()
            }
        };
        assert_eq!(list("", None, 9).await, keys);
        assert_eq!(list("", Some("a"), 3).await, keys[1..4]);
        assert_eq!(list("e", None, 9).await, keys[1..3]);
        assert_eq!(list("express/c", None, 9).await, keys[2..3]);
        assert_eq!(list("f", None, 9).await, keys[3..4]);
    }
}
