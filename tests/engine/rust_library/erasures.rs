//! Erasures that would select more or fewer events than their caller meant.

use leat::{Erase, Leat, Query, QueryItem};

use crate::helpers::cluster::Cluster;
use crate::helpers::shop::paid;
use crate::helpers::sides::{Side, on_both_sides};

fn all_payments() -> Erase {
    Erase::matching(QueryItem::of_type("paid"))
}

#[apply(on_both_sides!)]
async fn an_item_without_a_tag_needs_a_confirmation(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    shop.append([paid(1), paid(2)]).await.unwrap();
    let error = shop.erase(all_payments()).await.unwrap_err();
    assert!(error.to_string().contains("confirm_all"), "{error}");
    for request in [all_payments().dry_run(), all_payments().confirm_all()] {
        assert_eq!(shop.erase(request).await.unwrap().records, 2);
    }
}

#[apply(on_both_sides!)]
async fn the_handle_of_an_aggregate_confirms_types_but_not_everything_and_not_copies(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let feed = shop.for_stream("$all").unwrap();
    feed.set_up().await.unwrap();
    let order = feed.for_stream("order-1").unwrap();
    order.set_up().await.unwrap();
    order.append([paid(1)]).await.unwrap();
    let with_empty_item = Query::from(QueryItem::of_type("paid")).or(QueryItem::default());
    for (stream, request) in [
        (&order, Erase::matching(Query::all())),
        (&order, Erase::matching(with_empty_item)),
        (&feed, all_payments().copies_only()),
    ] {
        let error = stream.erase(request).await.unwrap_err();
        assert!(error.to_string().contains("confirm_all"), "{error}");
    }
    assert_eq!(order.erase(all_payments()).await.unwrap().records, 1);
}

#[apply(on_both_sides!)]
async fn the_tag_of_a_command_must_stand_alone_in_its_item(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let event = leat::NewEvent::new("paid", r#"{"order":1}"#)
        .with_tag("order:1")
        .with_tag("command:c1");
    shop.untyped().append_events([event], None).await.unwrap();
    let command = || QueryItem::tag("command:c1");
    let copied = || Erase::matching(command().with_tag("order:1"));
    for request in [copied(), copied().dry_run(), copied().confirm_all()] {
        let error = shop.erase(request).await.unwrap_err();
        assert!(error.to_string().contains("Erase::positions"), "{error}");
    }
    let alone = Query::from(command().with_type("paid")).or(QueryItem::tag("order:2"));
    assert_eq!(shop.erase(Erase::matching(alone)).await.unwrap().records, 1);
}
