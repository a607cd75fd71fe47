//! The library as a program uses it, beginning with `Leat::open`.

use std::assert_matches;
use std::time::Duration;

use http::Request;
use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::feed::EventKind;
use leat::service::{Options, Service};
use leat::store::{self, S3Options};
use leat::types::time::Clock;
use leat::{AppendError, Declined, EventRead, Matches, NewEvent, Query, QueryItem};
use leat::{Basin, BasinConfig, Cipher, Error, FeedError, FeedFilter, Leat, Record, Stream};
use tokio::runtime::Handle;

use crate::helpers::feeds::feed_without_history;
use crate::helpers::requests::send;

async fn open(url: &str) -> (Leat, Basin, Stream) {
    let leat = Leat::open(url).await.expect("opened");
    let basin = leat.basin("my-orders").expect("valid");
    basin
        .ensure(BasinConfig::event_store())
        .await
        .expect("created");
    let stream = basin.stream("order-1").expect("valid");
    (leat, basin, stream)
}

async fn count(stream: &Stream, from: u64) -> leat::Result<usize> {
    Ok(stream.read(from).await?.collect().await?.len())
}

#[tokio::test]
async fn programs_share_a_folder_and_follow_each_other_until_they_close() {
    let folder = tempfile::tempdir().expect("a folder");
    let url = folder.path().to_string_lossy().into_owned();
    let (_, _, writer) = open(&url).await;
    let (leat, _, reader) = tokio::spawn(async move { open(&url).await })
        .await
        .expect("opened");
    writer
        .append([Record::new("placed")])
        .await
        .expect("appended");
    let mut follower = reader.follow(1).await.expect("following");
    let (next, _) = tokio::join!(follower.next(), writer.append_at(1, [Record::new("paid")]));
    assert_eq!(next.expect("read").expect("a record").body, "paid");

    let follower = tokio::spawn(follower.collect());
    let unread = reader.read(0).await.expect("reading");
    leat.close().await;
    assert_eq!(follower.await.expect("ended").expect("no error"), []);
    assert!(
        unread
            .collect()
            .await
            .expect_err("incomplete")
            .to_string()
            .contains("closed")
    );
    assert!(reader.append([Record::new("late")]).await.is_err());
    assert_eq!(writer.tail().await.expect("open").seq_num, 2);
}

#[apply(simulated_test!)]
async fn a_read_has_all_batches_and_a_failed_one_never_looks_complete() {
    let (_, _, stream) = open("memory:").await;
    assert_matches!(count(&stream, 0).await, Err(Error::StreamNotFound(_)));
    for _ in 0..3 {
        stream
            .append(vec![Record::new("x"); 700])
            .await
            .expect("appended");
    }
    assert_eq!(count(&stream, 5).await.expect("read"), 2_095);
    assert_eq!(count(&stream, 2_100).await.expect("read"), 0);
    assert_matches!(count(&stream, 2_101).await, Err(Error::BeyondTail { .. }));
    let mut follower = stream.follow(2_100).await.expect("following");
    stream.delete().await.expect("deleted");
    for _ in 0..2 {
        assert_matches!(follower.next().await, Err(Error::StreamNotFound(_)));
    }
}

#[apply(simulated_test!)]
async fn a_stream_uses_its_key_and_its_fencing_token() {
    let (_, basin, plain) = open("memory:").await;
    let config = BasinConfig {
        stream_cipher: Some(Cipher::Aegis256),
        ..BasinConfig::event_store()
    };
    basin.ensure(config).await.expect("changed");
    let stream = plain
        .clone()
        .with_key("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=")
        .expect("valid");
    stream
        .append([Record::new("me").with_header("", "fence")])
        .await
        .expect("fenced");
    for (token, is_accepted) in [("other", false), ("me", true)] {
        let writer = stream.clone().with_fencing_token(token).expect("valid");
        assert_eq!(writer.append([Record::new("x")]).await.is_ok(), is_accepted);
    }
    assert_eq!(count(&stream, 0).await.expect("read"), 2);
    assert_matches!(count(&plain, 0).await, Err(Error::InvalidKey { .. }));
}

#[apply(simulated_test!)]
async fn routers_check_tokens_and_origins_and_stop_with_the_store() {
    let (leat, ..) = open("memory:").await;
    assert!(leat.router("").is_err());
    let router = leat.router("0123456789abcdef").expect("valid");
    let local = leat.local_router();
    let list = || Request::get("/v1/basins").header("host", "localhost");
    assert_eq!(send(&router, list(), "").await.0, 401);
    let listed = send(
        &router,
        list().header("authorization", "Bearer 0123456789abcdef"),
        "",
    )
    .await;
    assert!(listed.1.contains("my-orders"));
    assert_eq!(send(&local, list(), "").await, listed);
    assert_eq!(
        send(&local, list().header("origin", "https://other.example"), "")
            .await
            .0,
        403
    );
    leat.close().await;
    assert_eq!(send(&local, list(), "").await.0, 503);
}

#[apply(simulated_test!)]
async fn background_work_ends_with_the_last_handle() {
    let tasks = async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Handle::current().metrics().num_alive_tasks()
    };
    let before = tasks().await;
    let (leat, basin, stream) = open("memory:").await;
    stream.append([Record::new("x")]).await.expect("appended");
    leat.wait_until_idle().await;
    let router = leat.local_router();
    drop((leat, basin, stream));
    assert!(tasks().await > before);
    drop(router);
    assert_eq!(tasks().await, before);
}

#[tokio::test]
async fn wrong_settings_and_a_missing_express_store_are_refused() {
    let error = Leat::builder("data")
        .memory_mib(1)
        .open()
        .await
        .expect_err("invalid")
        .to_string();
    assert!(
        error.contains("write `./data`") && error.contains("memory_mib is 1"),
        "{error}"
    );
    let folder = tempfile::tempdir().expect("a folder");
    let [main, express] =
        ["main", "fast"].map(|name| format!("{}/{name}", folder.path().display()));
    Leat::builder(&main)
        .express_store(&express)
        .open()
        .await
        .expect("opened")
        .close()
        .await;
    assert!(
        Leat::open(&main)
            .await
            .expect_err("incomplete")
            .to_string()
            .contains(&express)
    );
}

#[tokio::test]
async fn a_reader_of_the_feed_continues_at_its_position_but_not_across_a_restore() {
    let folder = tempfile::tempdir().expect("a folder");
    let urls = ["old", "new"].map(|name| format!("file://{}/{name}", folder.path().display()));
    let (_, basin, stream) = open(&urls[0]).await;
    let filter = FeedFilter {
        prefix: "order-".to_owned(),
        kinds: vec![EventKind::Record],
    };
    let feed = basin
        .enable_feed(&feed_without_history())
        .await
        .expect("enabled")
        .with_filter(filter);
    let record = Record::new("placed").with_header("leat-type", "mine");
    let mut follower = feed.follow(0).await.expect("following");
    let event = tokio::join!(follower.next(), stream.append([record.clone()]))
        .0
        .expect("read")
        .expect("one");
    assert_eq!((event.headers, event.body), (record.headers, record.body));
    basin
        .stream("other")
        .expect("valid")
        .append([Record::new("x")])
        .await
        .expect("appended");
    let mut rest = feed.read(follower.position()).await.expect("reading");
    assert_eq!(
        (rest.next().await.expect("read"), rest.position()),
        (None, 4)
    );

    for name in ["order-1", "other"] {
        basin
            .stream(name)
            .expect("valid")
            .delete()
            .await
            .expect("deleted");
    }
    let [old, new] = urls.each_ref().map(|url| {
        let store =
            store::open(&url.parse().expect("valid"), &S3Options::default()).expect("opened");
        Service::new(store, Clock::system(), Options::default())
    });
    let backup = Backup::new(store::memory());
    let leat = Leat::open(&urls[1]).await.expect("opened");
    backup
        .save(&old, None, Copies::Changes)
        .await
        .expect("saved");
    let restore = backup
        .restore(&new, Selection::Store, None)
        .await
        .expect("found");
    restore
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    let basin = leat.basin("my-orders").expect("valid");
    let feed = basin.feed().await.expect("loaded").expect("restored");
    // The gap shows without an event after it, and with one.
    for events in [feed.read(4).await, feed.follow(4).await] {
        assert_matches!(
            events.expect("reading").next().await,
            Err(FeedError::Gap { .. })
        );
    }
    basin
        .stream("new")
        .expect("valid")
        .append([Record::new("x")])
        .await
        .expect("appended");
    assert_matches!(
        feed.read(4).await.expect("reading").next().await,
        Err(FeedError::Gap { .. })
    );
    assert!(
        feed.read(0)
            .await
            .expect("reading")
            .next()
            .await
            .expect("read")
            .is_some()
    );
    assert!(
        basin.remove_feed().await.expect("removed")
            && basin.feed().await.expect("loaded").is_none()
    );
    basin
        .enable_feed(&feed_without_history())
        .await
        .expect("enabled");
    assert!(
        feed.read(0)
            .await
            .expect_err("another feed")
            .to_string()
            .contains("replaced")
    );
}

fn tagged(tag: &str) -> NewEvent {
    NewEvent::new("noted", "{}").with_tag(tag)
}

async fn next_position(matches: &mut Matches) -> Option<u64> {
    matches
        .next()
        .await
        .expect("read")
        .map(|event| event.position)
}

#[apply(simulated_test!)]
async fn the_condition_of_a_read_covers_the_events_that_it_has_not_returned() {
    let (_, _, stream) = open("memory:").await;
    let empty = stream.read_events(Query::tag("a")).await.expect("reading");
    assert_eq!((empty.head(), empty.history()), (None, None));
    let events = (0..100).map(|n| tagged(if n % 2 == 0 { "a" } else { "b" }));
    assert_eq!(
        stream
            .append_events(events, empty.condition())
            .await
            .expect("appended")
            .last,
        99
    );

    let mut read = stream.read_events(Query::tag("a")).await.expect("reading");
    assert_eq!(
        (next_position(&mut read).await, read.head()),
        (Some(0), Some(1))
    );
    let early = stream.append_events([tagged("a")], read.condition()).await;
    assert_matches!(
        early,
        Err(AppendError::Declined(Declined::ConditionFailed {
            position: 2
        }))
    );
    assert_eq!(
        (read.collect().await.expect("read").len(), read.head()),
        (49, Some(99))
    );
    stream
        .append_events([tagged("a")], read.condition())
        .await
        .expect("appended");

    let mut back = stream
        .read_events(EventRead::from(Query::tag("b")).backwards())
        .await
        .expect("reading");
    assert_eq!(
        (back.collect().await.expect("read").len(), back.head()),
        (50, Some(100))
    );
    let fenced = stream
        .with_fencing_token("me")
        .expect("valid")
        .append_events([tagged("a")], None)
        .await;
    assert_matches!(fenced, Err(AppendError::Error(Error::Invalid(_))));
}

#[apply(simulated_test!)]
async fn a_follower_of_a_query_survives_dropped_calls_and_ends_with_the_store() {
    let (leat, _, stream) = open("memory:").await;
    let mut follower = stream
        .follow_events(Query::tag("a"))
        .await
        .expect("following");
    for position in [1, 3] {
        stream
            .append_events([tagged("b")], None)
            .await
            .expect("appended");
        tokio::time::timeout(Duration::from_secs(5), follower.next())
            .await
            .expect_err("nothing matches");
        assert_eq!(follower.head(), Some(position - 1));
        stream
            .append_events([tagged("a")], None)
            .await
            .expect("appended");
        assert_eq!(next_position(&mut follower).await, Some(position));
    }
    stream
        .append_events(vec![tagged("c"); 100], None)
        .await
        .expect("appended");
    let mut unread = stream.read_events(Query::tag("c")).await.expect("reading");
    let follower = tokio::spawn(async move { follower.collect().await });
    leat.close().await;
    assert_eq!(follower.await.expect("ended").expect("no error"), []);
    assert!(
        unread
            .collect()
            .await
            .expect_err("incomplete")
            .to_string()
            .contains("closed")
    );
}

#[apply(simulated_test!)]
async fn a_query_of_a_feed_keeps_to_its_filter_and_to_that_feed() {
    let (_, basin, stream) = open("memory:").await;
    let feed = basin
        .enable_feed(&feed_without_history())
        .await
        .expect("enabled");
    assert!(feed.build_index().await.expect("built").is_complete);
    for stream in [stream, basin.stream("other").expect("valid")] {
        stream
            .append_events([tagged("a"), tagged("b")], None)
            .await
            .expect("appended");
    }
    let orders = feed.clone().with_filter(FeedFilter {
        prefix: "order-".to_owned(),
        kinds: Vec::new(),
    });
    for (feed, count) in [(&feed, 2), (&orders, 1)] {
        let mut read = feed
            .read_events(QueryItem::tag("a"))
            .await
            .expect("reading");
        assert_eq!(read.collect().await.expect("read").len(), count);
    }
    basin.remove_feed().await.expect("removed");
    basin
        .enable_feed(&feed_without_history())
        .await
        .expect("enabled");
    assert!(
        feed.follow_events(Query::all())
            .await
            .expect_err("another feed")
            .to_string()
            .contains("replaced")
    );
}
