//! Lists of streams and basins.

use leat::storage::key;
use leat::store::{Counts, Operation};
use leat::types::config::{BasinConfig, StreamConfigLayer};
use leat::types::name::NamePart as _;
use leat::types::name::{BasinName, BasinNamePart};
use leat::types::stream::ListRequest;

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::problems;
use crate::helpers::requests::request;

async fn page(process: &Process, prefix: &str, after: &str, limit: usize) -> (Vec<String>, bool) {
    let page = process
        .service
        .streams()
        .list_streams(&basin(), request(prefix, after, limit))
        .await
        .expect("listed");
    (
        page.items.into_iter().map(|s| s.name.to_string()).collect(),
        page.has_more,
    )
}

#[tokio::test]
async fn pages_are_in_byte_order_and_report_their_end() {
    let process = Cluster::new().process_with_basin().await;
    let mut names = vec![
        "prod-1",
        "prod-2",
        "prod-3",
        "staging-1",
        "staging-2",
        "staging-3",
        "staging",
        "staging/a",
        "é",
        "e\u{301}",
        "😀",
        "a",
        "a/",
        "a//b",
        " ",
    ];
    for n in &names {
        let config = StreamConfigLayer::default();
        process
            .service
            .streams()
            .create_stream(&basin(), &name(n), config, None)
            .await
            .expect("created");
    }
    names.sort_unstable();
    assert_eq!(
        page(&process, "", "", 1_000).await,
        (names.iter().map(ToString::to_string).collect(), false)
    );
    for limit in 1..=names.len() + 1 {
        let mut seen = Vec::new();
        let mut after = String::new();
        loop {
            let (items, has_more) = page(&process, "", &after, limit).await;
            assert!(items.len() == limit || !has_more);
            seen.extend(items);
            if !has_more {
                break;
            }
            after = seen
                .last()
                .expect("a page that has more is not empty")
                .clone();
        }
        assert_eq!(seen, names, "limit {limit}");
    }
    let staging = ["staging-1", "staging-2", "staging-3"]
        .map(str::to_owned)
        .to_vec();
    assert_eq!(
        page(&process, "staging-", "prod-api", 1_000).await,
        (staging.clone(), false)
    );
    assert_eq!(
        page(&process, "staging-", "staging-1", 1).await,
        (vec!["staging-2".to_owned()], true)
    );
    assert_eq!(page(&process, "staging-", "zzz", 1).await, (vec![], false));
    assert_eq!(page(&process, "staging-", "", 3).await, (staging, false));
}

#[tokio::test]
async fn a_page_lists_one_key_more_than_it_returns() {
    let process = Cluster::new().process_with_basin().await;
    for n in ["a", "b", "c", "d", "e", "f"] {
        process.append(n, &["x"]).await.expect("created");
    }
    let before = process.faults.listed_keys();
    assert_eq!(
        page(&process, "", "a", 2).await,
        (vec!["b".to_owned(), "c".to_owned()], true)
    );
    assert_eq!(process.faults.listed_keys() - before, 3);
}

#[tokio::test]
async fn deleted_streams_and_basins_are_not_listed() {
    let process = Cluster::new().process_with_basin().await;
    for n in ["a", "b", "c"] {
        process.append(n, &["x"]).await.expect("created");
    }
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("b"))
        .await
        .expect("deleted");
    assert_eq!(
        page(&process, "", "", 2).await,
        (vec!["a".to_owned(), "c".to_owned()], false)
    );
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    process.service.finish().await;
    let request = ListRequest {
        prefix: BasinNamePart::parse("", "prefix").expect("valid"),
        start_after: BasinNamePart::parse("", "start_after").expect("valid"),
        limit: 10,
    };
    let basins = process
        .service
        .basins()
        .list_basins(request)
        .await
        .expect("listed");
    assert!(basins.items.is_empty() && !basins.has_more);
}

/// A listing costs as much as it shows, however many basins were deleted.
#[tokio::test]
async fn listing_basins_does_not_read_deleted_ones() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    for n in 0..30 {
        let short_lived = BasinName::try_from(format!("short-lived-{n}").as_str()).expect("valid");
        process
            .service
            .basins()
            .ensure_basin(&short_lived, BasinConfig::default())
            .await
            .expect("created");
        process
            .service
            .basin_deletion()
            .delete_basin(&short_lived)
            .await
            .expect("accepted");
    }
    process.service.finish().await;
    let list = async |start_after: &str| {
        let all = ListRequest {
            prefix: BasinNamePart::parse("", "prefix").expect("valid"),
            start_after: BasinNamePart::parse(start_after, "start_after").expect("valid"),
            limit: 1_000,
        };
        process
            .service
            .basins()
            .list_basins(all)
            .await
            .expect("listed")
            .items
    };
    // The first listing of a store looks for basins without an entry.
    list("").await;
    let before = process.meter.counts();
    assert_eq!(
        list("")
            .await
            .into_iter()
            .map(|info| info.name)
            .collect::<Vec<_>>(),
        [basin()]
    );
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            get: 1,
            list: 1,
            ..Counts::default()
        }
    );
    assert!(list(&basin().to_string()).await.is_empty());
    // A basin is listed after another one of whose name it is the beginning.
    for name in ["abcdefgh-1", "abcdefgh", "abcdefgh1"] {
        let name = BasinName::try_from(name).expect("valid");
        process
            .service
            .basins()
            .ensure_basin(&name, BasinConfig::default())
            .await
            .expect("created");
    }
    let names = list("a")
        .await
        .into_iter()
        .map(|info| info.name.to_string());
    assert_eq!(
        names.take(3).collect::<Vec<_>>(),
        ["abcdefgh", "abcdefgh-1", "abcdefgh1"]
    );
}

async fn basins(process: &Process) -> Result<Vec<String>, leat::service::ServiceError> {
    let all = || BasinNamePart::parse("", "prefix").expect("valid");
    let page = process
        .service
        .basins()
        .list_basins(ListRequest {
            prefix: all(),
            start_after: all(),
            limit: 10,
        })
        .await?;
    Ok(page
        .items
        .iter()
        .map(|basin| basin.name.to_string())
        .collect())
}

/// Creates a basin as the first release does.
async fn create_without_entry(cluster: &Cluster, name: &str) {
    let process = cluster.process();
    let name = BasinName::try_from(name).expect("valid");
    process
        .service
        .basins()
        .ensure_basin(&name, BasinConfig::default())
        .await
        .expect("created");
    let entry = process
        .service_list(&format!("{}{name}!", key::BASIN_ENTRIES))
        .await
        .remove(0);
    cluster.store.delete(&entry.key).await.expect("deleted");
}

#[apply(simulated_test!)]
async fn basins_without_an_entry_are_listed_wherever_the_first_listing_is_interrupted() {
    for requests in 0.. {
        let cluster = Cluster::timed();
        cluster.process_with_basin().await;
        create_without_entry(&cluster, "old-basin").await;
        create_without_entry(&cluster, "old-damaged").await;
        cluster
            .store
            .put("basins/old-damaged", "damaged".into())
            .await
            .expect("written");
        let first = cluster.process();
        first.faults.die_after(requests, Fault::Unavailable);
        let listed = tokio::time::timeout(std::time::Duration::from_secs(1), basins(&first)).await;
        let second = cluster.process();
        let expected = ["old-basin", "old-damaged", "test-basin"];
        assert_eq!(basins(&second).await.expect("listed"), expected);
        if let Ok(Ok(listed)) = listed {
            assert_eq!(listed, expected);
            assert_eq!(
                second.meter.counts(),
                Counts {
                    get: 4,
                    list: 1,
                    ..Counts::default()
                }
            );
            break;
        }
    }
}

#[tokio::test]
async fn a_later_basin_without_an_entry_is_reported_until_a_sweep_lists_it() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    assert!(basins(&process).await.expect("listed").is_empty());
    create_without_entry(&cluster, "old-basin").await;
    let found = problems(&cluster).await;
    assert!(
        matches!(&found[..], [one] if one.starts_with("basin old-basin: it has no entry")),
        "{found:?}"
    );
    cluster.clock.advance_ms(25 * 60 * 60 * 1_000);
    process.sweep().await.expect("swept");
    assert_eq!(basins(&process).await.expect("listed"), ["old-basin"]);
    assert!(problems(&cluster).await.is_empty());
}

#[tokio::test]
async fn a_basin_that_is_deleted_while_it_gets_its_entry_leaves_none() {
    let cluster = Cluster::timed();
    create_without_entry(&cluster, "test-basin").await;
    let lister = cluster.process();
    let other = cluster.process();
    lister.faults.hold(Operation::Put, key::BASIN_ENTRIES);
    let delete = async {
        lister
            .faults
            .seen(1, Operation::Put, key::BASIN_ENTRIES)
            .await;
        other
            .service
            .basin_deletion()
            .delete_basin(&basin())
            .await
            .expect("accepted");
        other.service.finish().await;
        lister.faults.release();
    };
    assert!(
        tokio::join!(basins(&lister), delete)
            .0
            .expect("listed")
            .is_empty()
    );
    assert!(other.service_list(key::BASIN_ENTRIES).await.is_empty());
}
