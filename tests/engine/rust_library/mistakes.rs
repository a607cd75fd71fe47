//! Ordinary Rust that could give a wrong or slow answer without a sign: sets, nested options, closures and large states.
//!
//! A process logs each warning only once, so no two tests use the same type or model for one.

use std::assert_matches;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use leat::typed::{
    CommandError, Declaration, DomainEvent, EventDraft, EventError, EventModel, EventStream,
};
use leat::{Leat, NewEvent, Query, QueryItem, Record, StoredEvent};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json, value::RawValue};

use crate::helpers::captured_log::Log;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, new_shop, paid, shop_in};

/// Events with any data.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Form<T> {
    FilledIn(T),
    #[serde(skip)]
    Other,
}

trait Data: Clone + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Data for T {}

impl<T: Data> DomainEvent for Form<T> {
    const UNDECLARED: Option<fn(StoredEvent) -> Self> = Some(|_| Self::Other);

    fn tags(&self) -> Vec<String> {
        vec!["form:1".to_owned()]
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Patch<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    phone: Option<Option<T>>,
}

async fn new_store() -> Leat {
    let leat = Leat::open("memory:").await.expect("opened");
    forms_in::<()>(&leat).set_up().await.expect("created");
    leat
}

fn forms_in<T: Data>(leat: &Leat) -> EventStream<Form<T>> {
    EventStream::new(leat, BASIN, "forms").expect("valid")
}

#[tokio::test]
async fn a_query_for_an_undeclared_type_warns_once_and_finds_its_events() {
    let log = Log::capture();
    let forms = forms_in::<()>(&new_store().await);
    let left_of = async |name| {
        let model = EventModel::capacity(QueryItem::of_type(name), 1);
        forms.state(&model).await.unwrap()
    };
    assert_eq!(left_of("filled-in").await, 1);
    assert_eq!(log.text(), "");

    assert_eq!(left_of("FilledIn").await, 1);
    let foreign = NewEvent::new("FilledIn", "");
    forms
        .untyped()
        .append_events([foreign], None)
        .await
        .unwrap();
    assert_eq!(left_of("FilledIn").await, 0);
    assert_one_warning(&log, &["FilledIn", "filled-in", "correct the spelling"]);

    forms.last(QueryItem::of_type("filed-in")).await.unwrap();
    assert!(log.text().contains("filed-in"));
}

#[track_caller]
fn assert_one_warning(log: &Log, words: &[&str]) {
    let text = log.text();
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}

/// Appends an event.
async fn append<T: Data>(leat: &Leat, data: T) -> Result<(), EventError> {
    forms_in::<T>(leat).append([Form::FilledIn(data)]).await?;
    Ok(())
}

/// Checks that each way to store an event refuses it, with a message that has these words.
async fn assert_refused<T: Data>(leat: &Leat, data: T, words: &str) {
    let error = append(leat, data.clone()).await.expect_err("refused");
    assert!(matches!(error, EventError::BadNewEvent { .. }), "{error}");
    assert!(error.to_string().contains(words), "{error}");
    let draft = EventDraft::new(Form::FilledIn(data.clone())).with_id("a");
    let batch = forms_in::<T>(leat).append_skipping_stored([draft]).await;
    assert_matches!(batch, Err(EventError::BadNewEvent { .. }));
    assert_eq!(submit(leat, "b", data).await, Err(error.to_string()));
    let stored = forms_in::<T>(leat).untyped().last_event(Query::all()).await;
    assert_eq!(stored.expect("read"), None);
}

/// A number whose JSON is different each time.
#[derive(Clone, Serialize, Deserialize)]
struct Encrypted(#[serde(serialize_with = "with_nonce")] u64);

fn with_nonce<S: Serializer>(value: &u64, field: S) -> Result<S::Ok, S::Error> {
    static NONCE: AtomicU64 = AtomicU64::new(0);
    field.serialize_u64(value + NONCE.fetch_add(1, Ordering::Relaxed))
}

/// A number that reads `null` as NaN.
#[derive(Clone, Serialize, Deserialize)]
struct Measured(#[serde(deserialize_with = "or_nan")] f64);

fn or_nan<'de, D: Deserializer<'de>>(field: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(field)?.unwrap_or(f64::NAN))
}

#[tokio::test]
async fn an_event_that_json_changes_is_refused() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Amount {
        Euros(u64),
        Cents(u32),
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Unread {
        #[serde(skip_deserializing)]
        count: u8,
    }
    let leat = &new_store().await;
    let changed = "as another value";
    assert_refused(leat, Patch::<String> { phone: Some(None) }, changed).await;
    assert_refused(leat, Some(f64::NAN), changed).await;
    assert_refused(leat, Some(f32::NEG_INFINITY), changed).await;
    assert_refused(leat, Measured(f64::INFINITY), changed).await;
    assert_refused(leat, vec![None, Some(())], changed).await;
    assert_refused(leat, HashMap::from([(1, Some(Value::Null))]), changed).await;
    assert_refused(leat, Amount::Cents(5), changed).await;
    assert_refused(leat, Unread { count: 5 }, changed).await;
    assert_refused(leat, (Encrypted(7), Some(None::<u8>)), changed).await;
    assert_refused(leat, (Encrypted(7), Measured(f64::INFINITY)), changed).await;
    for number in [f64::NAN, f64::INFINITY] {
        assert_refused(leat, number, "finite").await;
    }
}

#[tokio::test]
async fn an_event_that_comes_back_unchanged_is_stored() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Sound {
        #[serde(default, deserialize_with = "present")]
        phone: Option<Option<String>>,
        seats: HashSet<u32>,
        numbers: (f32, f64, u128, Option<i8>),
        prices: HashMap<u32, Value>,
    }
    fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
        Option::deserialize(field).map(Some)
    }
    let sound = Sound {
        phone: Some(None),
        seats: (0..100).collect(),
        numbers: (0.1, -0.0, u128::MAX, None),
        prices: (0..100)
            .map(|seat| (seat, json!([null, 1, -1, 0.1_f32])))
            .collect(),
    };
    let leat = &new_store().await;
    append(leat, sound).await.unwrap();
    append(leat, (Encrypted(7), Some(1))).await.unwrap();
    append(leat, Measured(-f64::NAN)).await.unwrap();
}

/// Runs a command with one event, and returns whether it was a retry, or the message of its error.
async fn submit<T: Data>(leat: &Leat, id: &str, data: T) -> Result<bool, String> {
    let model = EventModel::capacity(QueryItem::tag("form:1"), 9);
    let decide = |_: &u64| Ok::<_, !>(vec![Form::FilledIn(data.clone())]);
    match forms_in::<T>(leat).decide_once(id, &model, decide).await {
        Ok(appended) => Ok(appended.expect("it has an event").is_repeat),
        Err(error) => Err(error.to_string()),
    }
}

#[tokio::test]
async fn a_retry_with_the_stored_data_is_a_duplicate_although_serde_would_rewrite_it() {
    let leat = &new_store().await;
    let seats: HashSet<u32> = (0..100).collect();
    for is_retry in [false, true] {
        assert_eq!(submit(leat, "set", seats.clone()).await, Ok(is_retry));
    }
    // A release that has followed the advice recognises the commands of the former one.
    assert_eq!(
        submit(leat, "set", BTreeSet::from_iter(seats)).await,
        Ok(true)
    );
}

#[tokio::test]
async fn an_array_in_another_order_is_refused_with_the_advice_of_a_sorted_set() {
    let leat = &new_store().await;
    let route = async |stops: Value| submit(leat, "route", json!({"stops": stops})).await;
    assert_eq!(route(json!([[1, 2], [3]])).await, Ok(false));
    for (stops, is_reordered) in [
        (json!([[3], [2, 1]]), true),
        (json!([[1, 3], [2]]), false),
        (json!([[1, 2], [3], [3]]), false),
    ] {
        let message = route(stops).await.unwrap_err();
        assert!(message.contains("has this command id"), "{message}");
        assert_eq!(message.contains("BTreeSet"), is_reordered, "{message}");
    }
}

#[tokio::test]
async fn an_event_with_an_id_and_another_order_gets_the_advice_of_a_sorted_set() {
    let forms = EventStream::<Form<Value>>::new(&new_store().await, BASIN, "forms").unwrap();
    forms.set_up().await.unwrap();
    let form = |seats| [EventDraft::new(Form::FilledIn(seats)).with_id("seats")];
    forms.append(form(json!([1, 2]))).await.unwrap();
    let error = forms.append(form(json!([2, 1]))).await.unwrap_err();
    assert!(error.to_string().contains("`BTreeSet`"), "{error}");
}

#[tokio::test]
async fn a_feed_names_the_stream_of_each_event() {
    let leat = new_store().await;
    let shop = shop_in(&leat).await;
    let basin = leat.basin(BASIN).unwrap();
    basin.enable_feed(&feed_without_history()).await.unwrap();
    shop.append([paid(1)]).await.unwrap();
    let feed = Shop::new(&leat, BASIN, "$all").unwrap();
    for (source, expected) in [(&feed, Some("shop")), (&shop, None)] {
        let event = source.last(QueryItem::of_type("paid")).await.unwrap();
        assert_eq!(event.unwrap().stream.as_deref(), expected);
    }
}

#[tokio::test]
async fn equal_data_in_another_version_is_another_command() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum InCents {
        FilledIn(u32),
    }
    impl DomainEvent for InCents {
        fn tags(&self) -> Vec<String> {
            vec!["form:1".to_owned()]
        }

        fn declarations() -> Vec<Declaration> {
            let declaration = Declaration::new("filled-in").version(2);
            vec![declaration.upcast(1, |euros: u32| 100 * euros)]
        }
    }
    let leat = &new_store().await;
    assert_eq!(submit(leat, "pay", json!(5)).await, Ok(false));
    let later = EventStream::<InCents>::new(leat, BASIN, "forms").unwrap();
    let model = EventModel::capacity(QueryItem::tag("form:1"), 9);
    let retry = async |cents| {
        let decide = |_: &u64| Ok::<_, !>(vec![InCents::FilledIn(cents)]);
        later.decide_once("pay", &model, decide).await
    };
    assert!(retry(500).await.unwrap().unwrap().is_repeat);
    assert_matches!(
        retry(5).await,
        Err(CommandError::Failed(EventError::CommandIdInUse { .. }))
    );
}

#[tokio::test]
async fn folds_share_a_state_only_with_the_same_parameter_and_function() {
    static APPLIED: AtomicU64 = AtomicU64::new(0);
    fn count(
        bound: u64,
        is_counted: impl Fn(u64, u64) -> bool + Send + Sync + 'static,
    ) -> EventModel<(u64, u64), ShopEvent> {
        EventModel::fold(
            "count-1",
            Query::all(),
            (bound, 0),
            move |(bound, count), event| {
                APPLIED.fetch_add(1, Ordering::Relaxed);
                *count += u64::from(is_counted(event.position, *bound));
                Ok(())
            },
        )
    }
    let shop = new_shop().await;
    shop.append((0..20).map(paid)).await.unwrap();
    let since = |position, bound| position >= bound;
    let before = |position, bound| position < bound;
    for _ in 0..2 {
        assert_eq!(shop.state(&count(0, since)).await.unwrap().1, 20);
        assert_eq!(shop.state(&count(15, since)).await.unwrap().1, 5);
        assert_eq!(shop.state(&count(15, before)).await.unwrap().1, 15);
        assert_eq!(APPLIED.load(Ordering::Relaxed), 60);
    }
}

#[tokio::test]
async fn a_parameter_that_json_loses_is_refused_by_each_kind_of_model() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Since {
        #[serde(skip)]
        start: u64,
    }
    let shop = new_shop().await;
    shop.append([paid(1)]).await.unwrap();
    let since = |start| EventModel::fold("since-1", Query::all(), Since { start }, |_, _| Ok(()));
    shop.state(&since(0)).await.unwrap();
    assert!(matches!(
        shop.state(&since(15)).await,
        Err(EventError::BadModel { .. })
    ));

    // These folds end with a state that JSON keeps, and the first call of each leaves it in the cache.
    for start in [0, 15] {
        let typed = EventModel::fold("since-2", Query::all(), Since { start }, |since, _| {
            since.start = 0;
            Ok(())
        });
        let untyped = leat::Model::new("since-3", Query::all(), Since { start }, |since, _| {
            since.start = 0;
        });
        for error in [
            shop.state(&typed)
                .await
                .err()
                .map(|error| error.to_string()),
            shop.untyped()
                .state(&untyped)
                .await
                .err()
                .map(|error| error.to_string()),
        ] {
            assert_eq!(
                error.is_some_and(|error| error.contains("initial state")),
                start != 0
            );
        }
    }
}

#[tokio::test]
async fn the_retry_of_a_command_whose_timer_has_fired_logs_nothing() {
    let log = Log::capture();
    let shop = new_shop().await;
    let at = shop.now_ms() - 5_000;
    let input = leat::CommandInput::new("renew", 1).unwrap();
    let model = EventModel::capacity(QueryItem::of_type("renewal-due"), 9);
    let decide = |_: &u64| Ok::<_, !>(vec![ShopEvent::RenewalDue { at }]);
    for is_retry in [false, true] {
        let decided = shop.decide_with_input("a", &input, &model, decide).await;
        assert_eq!(decided.unwrap().unwrap().is_repeat, is_retry);
    }
    assert_eq!(log.text(), "");
}

#[tokio::test]
async fn an_initial_hash_set_warns_once_and_other_collections_do_not() {
    let log = Log::capture();
    let shop = new_shop().await;
    let prices: HashMap<u32, u32> = (0..600).zip(0..).collect();
    let initial = (
        prices,
        BTreeSet::from_iter(0..600),
        vec![2, 1],
        HashSet::<u32>::new(),
    );
    let sound = EventModel::fold("sound-1", Query::all(), initial, |_, _| Ok(()));
    shop.state(&sound).await.unwrap();
    for _ in 0..2 {
        let seats: HashSet<u32> = (0..600).collect();
        let free = EventModel::fold("free-1", Query::all(), seats, |_, _| Ok(()));
        assert_eq!(shop.state(&free).await.unwrap().len(), 600);
    }
    assert_one_warning(&log, &["free-1", "BTreeSet", file!()]);
}

/// A string in JSON. A debug build writes it much faster than a `String`, which it would have to escape.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Text(Box<RawValue>);

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

thread_local! {
    /// The events that the models of [`text`] have got in this test.
    static APPLIED_TO_TEXT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// A model whose state has as many characters as the number of the last paid order.
fn text(name: &str) -> EventModel<Text, ShopEvent> {
    EventModel::fold(name, Query::all(), Text::default(), |text, event| {
        APPLIED_TO_TEXT.set(APPLIED_TO_TEXT.get() + 1);
        if let ShopEvent::Paid { order } = event.data? {
            let characters = "x".repeat(order.try_into().expect("it fits"));
            text.0 = RawValue::from_string(format!(r#""{characters}""#)).expect("it is JSON");
        }
        Ok(())
    })
}

#[tokio::test]
async fn a_state_can_fill_the_cache_on_any_machine_and_warns_beyond_that() {
    let log = Log::capture();
    let shop = new_shop().await;
    let model = text("huge-1").without_saved_state();
    // With its quotes, the state has exactly the documented limit.
    shop.append([paid(31 * 1024 * 1024 - 2)]).await.unwrap();
    shop.state(&model).await.unwrap();
    assert_eq!(log.text(), "");

    shop.append([paid(31 * 1024 * 1024 - 1)]).await.unwrap();
    shop.state(&model).await.unwrap();
    assert_eq!(APPLIED_TO_TEXT.get(), 2);
    assert_one_warning(&log, &["huge-1", "too large for the cache"]);
}

#[tokio::test]
async fn a_state_that_is_too_large_to_be_saved_warns_once() {
    let log = Log::capture();
    let shop = new_shop().await;
    shop.append([paid(1024 * 1024)]).await.unwrap();
    for _ in 0..2 {
        shop.state(&text("large-1")).await.unwrap();
    }
    assert_eq!(APPLIED_TO_TEXT.get(), 1);
    assert_one_warning(&log, &["large-1", "too large to be saved"]);
}

#[tokio::test]
async fn a_model_on_a_stream_without_an_index_warns_and_its_remedy_works() {
    let log = Log::capture();
    let shop = new_shop().await;
    let record = Record::new("").with_header("type", "closed");
    shop.untyped().append(vec![record; 10]).await.unwrap();
    let applied_by_two_calls = async || {
        for _ in 0..2 {
            shop.state(&text("plain-1")).await.unwrap();
        }
        APPLIED_TO_TEXT.take()
    };
    assert_eq!(applied_by_two_calls().await, 20);
    shop.untyped().build_index().await.unwrap();
    assert_eq!(applied_by_two_calls().await, 10);
    assert_one_warning(&log, &["plain-1", "build_index"]);
}
