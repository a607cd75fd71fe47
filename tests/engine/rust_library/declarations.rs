//! Mistakes in enums, declarations, queries and events, and commands across releases.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind, panic_any};

use futures::FutureExt;
use leat::testing::given;
use leat::typed::{
    CommandError, Declaration, DomainEvent, EventDraft, EventError, EventModel, EventStream,
};
use leat::{Erase, Leat, NewEvent, Query, QueryItem};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::helpers::captured_log::Log;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, events_of, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

/// The message with which the type `Events` is refused.
macro_rules! refusal {
    ($leat:expr, $declarations:expr, $events:item) => {{
        #[derive(Serialize, Deserialize)]
        $events

        impl DomainEvent for Events {
            fn tags(&self) -> Vec<String> {
                Vec::new()
            }

            fn declarations() -> Vec<Declaration> {
                $declarations.into()
            }
        }

        match EventStream::<Events>::new($leat, BASIN, "shop") {
            Err(EventError::BadDeclaration { message, .. }) => message,
            other => panic!("{other:?}"),
        }
    }};
    ($leat:expr, $declaration:expr) => {
        refusal!($leat, [$declaration], enum Events { A, B })
    };
}

#[tokio::test]
async fn an_enum_whose_events_a_query_could_miss_is_refused() {
    let leat = &Leat::open("memory:").await.unwrap();
    for message in [
        refusal!(leat, [], struct Events {}),
        refusal!(
            leat,
            [],
            #[serde(tag = "type")]
            enum Events {
                A,
            }
        ),
        refusal!(
            leat,
            [],
            enum Events {
                A,
                #[serde(other)]
                B,
            }
        ),
    ] {
        assert!(message.contains("must be an enum without"), "{message}");
    }
    let message = refusal!(
        leat,
        [],
        enum Events {
            #[serde(alias = "Old")]
            A(u8),
            B,
        }
    );
    assert!(
        message.contains("use `Declaration::stored_as`"),
        "{message}"
    );
}

#[tokio::test]
async fn a_wrong_declaration_names_its_mistake() {
    let leat = &Leat::open("memory:").await.unwrap();
    for (message, expected) in [
        (
            refusal!(leat, Declaration::new("a")),
            r#"its variants are ["A", "B"]"#,
        ),
        (
            refusal!(leat, Declaration::new("A").stored_as(["B"])),
            "`B` twice",
        ),
        (
            refusal!(leat, Declaration::new("A").upcast(1, |data: Value| data)),
            "upcasters must",
        ),
        (
            refusal!(
                leat,
                Declaration::new("A")
                    .version(3)
                    .upcast(1, |data: Value| data)
            ),
            "upcasters must",
        ),
        (
            refusal!(leat, Declaration::new("A").downcast(3, |data: Value| data)),
            "downcasters must",
        ),
    ] {
        assert!(message.contains(expected), "{message}");
    }
}

#[apply(on_both_sides!)]
async fn a_misspelt_type_fails_reads_models_and_erasures(side: Side) {
    let shop = side.new_shop().await;
    let typo = || QueryItem::of_type("Paid");
    let narrowed = payments().conflicting_with(typo());
    for error in [
        shop.read(typo()).await.unwrap_err(),
        shop.state(&payments().and(EventModel::capacity(typo(), 1)))
            .await
            .unwrap_err(),
        shop.state(&narrowed).await.unwrap_err(),
        shop.erase(Erase::matching(typo())).await.unwrap_err(),
    ] {
        assert!(matches!(error, EventError::BadQuery { .. }), "{error}");
    }
}

/// Counts payments, and refuses that of the order 13.
fn payments() -> EventModel<u64, ShopEvent> {
    EventModel::fold(
        "payments-1",
        QueryItem::of_type("paid"),
        0,
        |count, event| {
            if event.data? == paid(13) {
                return Err(EventError::bad_event(
                    event.position,
                    event.event_type,
                    "it is unlucky",
                ));
            }
            *count += 1;
            Ok(())
        },
    )
}

async fn pay(shop: &Shop, order: u64) -> Result<(), CommandError<&'static str>> {
    let decide = |count: &u64| match count {
        0 => Ok(vec![paid(order)]),
        _ => Err("paid already"),
    };
    shop.decide(&payments(), decide).await.map(drop)
}

#[apply(on_both_sides!)]
async fn an_event_that_nobody_could_use_is_not_stored(side: Side) {
    let shop = side.new_shop().await;
    let appended = shop
        .append([paid(1), ShopEvent::Rated { stars: f64::NAN }])
        .await;
    assert_matches!(appended, Err(EventError::BadNewEvent { .. }));
    let decided = pay(&shop, 13).await;
    assert_matches!(
        decided,
        Err(CommandError::Failed(EventError::BadEvent { .. }))
    );
    assert_eq!(events_of(&shop, Query::all()).await, []);
}

#[apply(on_both_sides!)]
async fn a_bad_event_is_named_by_its_position_and_field_but_not_by_its_value(side: Side) {
    let shop = side.new_shop().await;
    let table = [
        (
            r#"{"order":"a@example.com"}"#,
            "its field `order` has a value that is not u64",
        ),
        ("", "its data lacks the field `order`"),
        (r#"{"order":1},"x":2"#, "its data is not JSON"),
    ];
    for (position, (data, reason)) in table.into_iter().enumerate() {
        shop.untyped()
            .append_events([NewEvent::new("paid", data)], None)
            .await
            .unwrap();
        let error = shop.last(Query::all()).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("the event `paid` at position {position} cannot be used: {reason}")
        );
    }
}

#[apply(on_both_sides!)]
async fn the_error_of_a_model_names_the_model_and_the_event(side: Side) {
    #[derive(Serialize, Deserialize)]
    enum Meter {
        Read(u64),
    }
    impl DomainEvent for Meter {
        fn tags(&self) -> Vec<String> {
            Vec::new()
        }

        fn declarations() -> Vec<Declaration> {
            let upcast = |units: String| units.parse::<u64>();
            vec![Declaration::new("Read").version(2).try_upcast(1, upcast)]
        }
    }

    let leat = Leat::open("memory:").await.unwrap();
    let usage = EventModel::<u64, Meter>::fold("usage-1", Query::all(), 0, |sum, event| {
        let Meter::Read(units) = event.data?;
        let overflow = EventError::bad_event(event.position, event.event_type, "it overflows");
        *sum = sum.checked_add(units).ok_or(overflow)?;
        Ok(())
    });
    for (stream, event_type, data, version) in [
        ("apply", "Read", "18446744073709551615", 2),
        ("upcaster", "Read", r#""private""#, 1),
        ("version", "Read", "184", 3),
        ("type", "Replaced", "184", 1),
    ] {
        let meter: EventStream<Meter> = side.typed(&leat, BASIN, stream);
        meter.set_up().await.unwrap();
        meter.append([Meter::Read(7)]).await.unwrap();
        let event = NewEvent::new(event_type, data).with_version(version);
        meter.untyped().append_events([event], None).await.unwrap();
        let error = meter.state(&usage).await.unwrap_err();
        let message = error.to_string();
        assert!(message.starts_with("in the model `usage-1`, the event "));
        assert!(message.contains("at position 1 ") && message.contains(event_type));
        assert!(!format!("{error:?}").contains(data.trim_matches('"')));
    }
}

#[apply(on_both_sides!)]
async fn the_log_names_the_model_and_the_event_of_a_panic_or_another_error(side: Side) {
    struct Unlucky;

    let shop = side.new_shop().await;
    shop.append([paid(1), paid(13)]).await.unwrap();
    let lucky = EventModel::fold("lucky-1", Query::all(), (), |(), event| {
        if event.data? == paid(13) {
            panic_any(Unlucky);
        }
        Ok(())
    });
    let log = Log::capture();
    let panicked = AssertUnwindSafe(shop.state(&lucky)).catch_unwind().await;
    assert!(panicked.unwrap_err().is::<Unlucky>());
    shop.erase(Erase::everything()).await.unwrap();
    let erased = shop.state(&lucky).await;
    assert_matches!(erased, Err(EventError::Erased(_)));
    for position in [0, 1] {
        let line = format!(r#"at an event model="lucky-1" position={position} event_type="paid""#);
        assert_eq!(log.text().matches(&line).count(), 1, "{}", log.text());
    }
}

#[apply(on_both_sides!)]
async fn a_variant_without_content_stores_no_data_and_ignores_later_fields(side: Side) {
    let shop = side.new_shop().await;
    shop.append([ShopEvent::Closed]).await.unwrap();
    let stored = shop.untyped().last_event(Query::all()).await.unwrap();
    assert_eq!(stored.unwrap().data, "");
    let later = NewEvent::new("closed", r#"{"reason":"rain"}"#);
    shop.untyped().append_events([later], None).await.unwrap();
    assert_eq!(
        events_of(&shop, Query::all()).await,
        [ShopEvent::Closed, ShopEvent::Closed]
    );
}

#[apply(on_both_sides!)]
async fn an_erased_event_keeps_its_tags_and_its_command_and_fails_a_model_that_needs_it(
    side: Side,
) {
    let shop = side.new_shop().await;
    let decide = |_: &u64| Ok::<_, !>(vec![paid(1)]);
    shop.decide_once("c1", &payments(), decide).await.unwrap();
    shop.append([EventDraft::new(paid(2)).with_tag("command:own")])
        .await
        .unwrap();
    for is_erased in [false, true] {
        let first = shop.last(Query::tag("order:1")).await.unwrap().unwrap();
        assert_eq!(first.data.is_err(), is_erased);
        assert_eq!(first.tags, ["order:1"]);
        assert_eq!(first.command_id.as_deref(), Some("c1"));
        let second = shop.last(Query::tag("order:2")).await.unwrap().unwrap();
        assert_eq!(second.tags, ["order:2", "command:own"]);
        assert_eq!((second.command_id, second.metadata), (None, vec![]));
        shop.erase(Erase::everything()).await.unwrap();
    }
    let state = shop.state(&payments()).await;
    assert_matches!(state, Err(EventError::Erased(erased)) if erased.position == 0);
}

#[tokio::test]
async fn a_retry_in_a_release_with_other_tags_and_a_new_default_is_a_duplicate() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Later {
        Paid { order: u64, voucher: Option<u8> },
    }
    impl DomainEvent for Later {
        fn tags(&self) -> Vec<String> {
            vec!["till:1".to_owned()]
        }
    }
    let leat = Leat::open("memory:").await.unwrap();
    let decide = |_: &u64| Ok::<_, !>(vec![paid(1)]);
    shop_in(&leat)
        .await
        .decide_once("c", &payments(), decide)
        .await
        .unwrap();

    let later = EventStream::<Later>::new(&leat, BASIN, "shop").unwrap();
    let model = EventModel::capacity(QueryItem::of_type("paid"), 9);
    let retry = async |order, tag| {
        let draft = || {
            EventDraft::new(Later::Paid {
                order,
                voucher: None,
            })
            .with_tag(tag)
        };
        later
            .decide_once("c", &model, |_| Ok::<_, !>(vec![draft()]))
            .await
    };
    assert!(retry(1, "order:1").await.unwrap().unwrap().is_repeat);
    for other in [retry(2, "order:1").await, retry(1, "customer:2").await] {
        assert_matches!(
            other,
            Err(CommandError::Failed(EventError::CommandIdInUse { .. }))
        );
    }
}

#[tokio::test]
async fn a_retry_with_an_input_is_a_duplicate_in_a_release_that_tags_a_further_entity() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Later {
        Paid { order: u64 },
    }
    impl DomainEvent for Later {
        fn tags(&self) -> Vec<String> {
            let Self::Paid { order } = self;
            vec![format!("order:{order}"), "order:any".to_owned()]
        }
    }
    let leat = Leat::open("memory:").await.unwrap();
    let input = leat::CommandInput::new("pay", 1).unwrap();
    let decide = |_: &u64| Ok::<_, !>(vec![paid(1)]);
    let shop = shop_in(&leat).await;
    shop.decide_with_input("c", &input, &payments(), decide)
        .await
        .unwrap();

    let later = EventStream::<Later>::new(&leat, BASIN, "shop").unwrap();
    let model = EventModel::capacity(QueryItem::tag("order:any"), 9);
    let retry = async |order| {
        let decide = |_: &u64| Ok::<_, !>(vec![Later::Paid { order }]);
        later.decide_with_input("c", &input, &model, decide).await
    };
    assert!(retry(1).await.unwrap().unwrap().is_repeat);
    assert_matches!(
        retry(2).await,
        Err(CommandError::Failed(EventError::CommandIdInUse { .. }))
    );
}

#[apply(on_both_sides!)]
async fn typed_calls_can_run_in_a_task_of_their_own(side: Side) {
    let shop = side.new_shop().await;
    let task = tokio::spawn(async move {
        pay(&shop, 1).await.unwrap();
        let orders = [2, 3];
        shop.append(orders.iter().map(|order| paid(*order)))
            .await
            .unwrap();
        shop.state(&payments()).await.unwrap()
    });
    assert_eq!(task.await.unwrap(), 3);
}

#[tokio::test]
async fn a_test_passes_only_with_the_events_or_the_refusal_of_its_command() {
    let accepted = || given([]).when(async |shop| pay(shop, 1).await);
    let refused = || given([paid(1)]).when(async |shop| pay(shop, 1).await);
    accepted().await.then([paid(1)]);
    refused().await.then_refused("paid already");
    for outcome in [accepted().await, refused().await] {
        assert!(catch_unwind(AssertUnwindSafe(|| outcome.then([]))).is_err());
    }
    for outcome in [accepted().await, refused().await] {
        assert!(catch_unwind(AssertUnwindSafe(|| outcome.then_refused("sold out"))).is_err());
    }
}
