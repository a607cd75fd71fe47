//! The requests that recognise and set up the feed of a basin.

use async_trait::async_trait;
use http::Method;
use serde::Deserialize;
use serde_json::json;

use crate::client::connection::Response;
use crate::client::failure::Failure;
use crate::client::feed_setup::{
    FEED_NAME, FeedSteps, FoundBasin, FoundFeed, ordinary_stream, set_up_feed,
};
use crate::client::request::Request;
use crate::client::stream::{RemoteStream, is_denied};
use crate::client::wire::{Page, Retention};
use crate::types::error::Invalid;
use crate::types::feed::FeedState;

#[derive(Deserialize)]
struct FeedJson {
    name: String,
    state: String,
    history: bool,
    bodies: bool,
    retention_policy: Option<Retention>,
}

impl From<FeedJson> for FoundFeed {
    fn from(json: FeedJson) -> Self {
        Self {
            name: json.name,
            state: match json.state.as_str() {
                "enabling" => FeedState::Enabling,
                "removing" => FeedState::Removing,
                _ => FeedState::Active,
            },
            has_history: json.history,
            has_bodies: json.bodies,
            retention_secs: json.retention_policy.and_then(|policy| policy.age),
        }
    }
}

impl RemoteStream {
    /// Runs [`set_up_feed`]. A token without those permissions only gets a warning, because an operator may set up the feed.
    pub(crate) async fn set_up_feed(&self) -> Result<(), Failure> {
        let Err(failure) = set_up_feed(self, &self.basin).await else {
            return Ok(());
        };
        match failure.code() {
            // A token that may not see the settings of streams learns only now that the name is taken.
            "resource_already_exists" => return Err(ordinary_stream(&self.basin).into()),
            "permission_denied" if failure.is_from_read_only_server() => {
                self.page_if_readable().await?.ok_or(failure)?;
            }
            "permission_denied" => {
                if self.probe_feed().await? != Some(true) {
                    tracing::warn!(basin = %self.basin, cause = failure.reason(), "this token may not check or enable the feed: call `set_up` once with a token that may");
                }
            }
            _ => return Err(failure),
        }
        Ok(())
    }

    /// Whether this stream is a feed. If the token may not read the stream, its name decides.
    pub(crate) async fn is_feed(&self) -> Result<bool, Failure> {
        let has_feed_name = self.name.as_str() == FEED_NAME;
        Ok(self.probe_feed().await?.unwrap_or(has_feed_name))
    }

    /// Asks whether this stream is a feed, with a filter that only a feed accepts; `None` if the token may not read it.
    async fn probe_feed(&self) -> Result<Option<bool>, Failure> {
        match self.empty_page("&types=record").await {
            Ok(page) => Ok(Some(page.body.0.history.is_some() && !page.is_for_tenant())),
            Err(failure) if is_denied(&failure) => Ok(None),
            Err(failure) if is_missing(&failure) || failure.code() == "invalid" => Ok(Some(false)),
            Err(failure) => Err(failure),
        }
    }

    async fn empty_page(&self, filter: &str) -> Result<Response<Page>, Failure> {
        let path = format!("{}&before=0&limit=1{filter}", self.path("events"));
        self.fetch_response(Request::new(path, None)).await
    }

    fn feed_path(&self) -> String {
        format!("basins/{}/feed", self.basin)
    }
}

#[async_trait]
impl FeedSteps for RemoteStream {
    type Error = Failure;

    fn refusal(why: Invalid) -> Failure {
        why.into()
    }

    async fn find_feed_or_create_basin(&self) -> Result<Option<FoundFeed>, Failure> {
        let request = Request::new(self.feed_path(), None);
        match self.fetch::<FeedJson>(request).await {
            Ok(feed) => Ok(Some(feed.into())),
            Err(failure) if failure.code() == "feed_not_found" => Ok(None),
            Err(failure) if is_missing(&failure) => self.create_basin().await.map(|()| None),
            Err(failure) => Err(failure),
        }
    }

    async fn has_stream(&self) -> Result<bool, Failure> {
        match self.retention_secs().await {
            Ok(_) => Ok(true),
            Err(failure) if is_missing(&failure) || is_denied(&failure) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    async fn enable_feed(&self, begun: Option<FoundFeed>) -> Result<FoundFeed, Failure> {
        let settings = match begun {
            // Omitted settings keep their values.
            Some(_) => json!({}),
            None => json!({"history": true, "retention_policy": {"infinite": {}}}),
        };
        let request =
            Request::new(self.feed_path(), Some(settings.to_string())).with_method(Method::PUT);
        Ok(self.send::<FeedJson>(request).await?.body.into())
    }

    async fn load_basin(&self) -> Result<FoundBasin, Failure> {
        #[derive(Deserialize)]
        struct Config {
            create_stream_on_append: bool,
            default_stream_config: Option<Defaults>,
        }

        #[derive(Deserialize)]
        struct Defaults {
            retention_policy: Option<Retention>,
        }

        let request = Request::new(format!("basins/{}", self.basin), None);
        let config: Config = self.fetch(request).await?;
        let defaults = config.default_stream_config;
        Ok(FoundBasin {
            creates_on_append: config.create_stream_on_append,
            retention_secs: defaults.and_then(|defaults| defaults.retention_policy?.age),
        })
    }

    async fn ensure_index(&self) -> Result<(), Failure> {
        match self.empty_page("").await {
            // Only an indexed stream has an edition. With a tenant's token, the name means another stream.
            Ok(page) if page.body.0.edition.is_some() || page.is_for_tenant() => Ok(()),
            Err(failure) if failure.code() == "stream_not_found" => Ok(()),
            Err(failure) if is_denied(&failure) => self.build_index().await.map(drop),
            Err(failure) => Err(failure),
            Ok(_) => match self.build_index().await {
                Err(failure) if is_denied(&failure) => {
                    tracing::warn!(basin = %self.basin, cause = failure.reason(), "the feed has no index, and this token may not start one: call `set_up` once with a token that may");
                    Ok(())
                }
                built => built.map(drop),
            },
        }
    }
}

fn is_missing(failure: &Failure) -> bool {
    matches!(failure.code(), "basin_not_found" | "stream_not_found")
}
