//! Runs the scenarios for declared events that all clients share. Their README explains the fields.

use futures::TryStreamExt;
use leat::typed::{
    CommandError, Declaration, DomainEvent, EventDraft, EventError, EventModel, EventStream,
};
use leat::{Declined, Erase, EventRead, Header, Leat, NewEvent, Query, QueryItem, StoredEvent};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::helpers::cluster::Cluster;
use crate::helpers::shop::{BASIN, shop_in};
use crate::helpers::sides::{SIDES, Side};

const SCENARIOS: &str = include_str!("../../../integrations/scenarios/events.json");
const EXPECTATIONS: [&str; 4] = ["is", "outcome", "saw", "count"];

#[derive(Clone, Serialize, Deserialize)]
struct InEuros {
    wallet: String,
    euros: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct InCents {
    wallet: String,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct InCurrency {
    wallet: String,
    amount: Amount,
}

#[derive(Clone, Serialize, Deserialize)]
struct Amount {
    cents: u64,
    currency: String,
}

/// The events of one release of the bank.
trait Release: DomainEvent + Clone {
    const TYPE: &str;

    fn cents(&self) -> u64;

    fn undeclared(&self) -> Option<&StoredEvent>;
}

macro_rules! release {
    ($name:ident, $type:literal, $data:ty, $cents:expr, $declare:expr) => {
        #[derive(Clone, Serialize, Deserialize)]
        enum $name {
            // It comes first, to show that a skipped variant is not taken for an alias.
            #[serde(skip)]
            Other(StoredEvent),
            #[serde(rename = $type)]
            Own($data),
        }

        impl DomainEvent for $name {
            const UNDECLARED: Option<fn(StoredEvent) -> Self> = Some(Self::Other);

            fn tags(&self) -> Vec<String> {
                match self {
                    Self::Own(data) => vec![format!("wallet:{}", data.wallet)],
                    Self::Other(_) => Vec::new(),
                }
            }

            fn declarations() -> Vec<Declaration> {
                let declare: fn(Declaration) -> Declaration = $declare;
                vec![declare(Declaration::new($type))]
            }
        }

        impl Release for $name {
            const TYPE: &str = $type;

            fn cents(&self) -> u64 {
                let cents: fn(&$data) -> u64 = $cents;
                match self {
                    Self::Own(data) => cents(data),
                    Self::Other(_) => panic!("the model asks for one type"),
                }
            }

            fn undeclared(&self) -> Option<&StoredEvent> {
                match self {
                    Self::Own(_) => None,
                    Self::Other(stored) => Some(stored),
                }
            }
        }
    };
}

fn to_cents(InEuros { wallet, euros }: InEuros) -> Value {
    json!({"wallet": wallet, "cents": 100 * euros})
}

fn to_euros(InCents { wallet, cents }: InCents) -> Value {
    json!({"wallet": wallet, "euros": cents / 100})
}

fn to_currency(InCents { wallet, cents }: InCents) -> Value {
    json!({"wallet": wallet, "amount": {"cents": cents, "currency": "EUR"}})
}

release!(V1, "deposited", InEuros, |data| 100 * data.euros, |own| own);
release!(
    V1Reads2,
    "deposited",
    InEuros,
    |data| 100 * data.euros,
    |own| own.downcast(2, to_euros)
);
release!(V2, "deposited", InCents, |data| data.cents, |own| {
    own.version(2).upcast(1, to_cents)
});
release!(
    V3,
    "credited",
    InCurrency,
    |data| data.amount.cents,
    |own| {
        let renamed = own.stored_as(["credited", "deposited"]).version(3);
        renamed.upcast(1, to_cents).upcast(2, to_currency)
    }
);

fn field<T: DeserializeOwned + Default>(value: &Value) -> T {
    let parsed: Option<T> = serde_json::from_value(value.clone()).expect("a valid scenario");
    parsed.unwrap_or_default()
}

fn events_in(step: &Value) -> Vec<Value> {
    let times = step["times"].as_u64().unwrap_or(1);
    (0..times)
        .flat_map(|_| field::<Vec<Value>>(&step["events"]))
        .collect()
}

fn shown(event_type: &str, tags: &[String], data: &Value, metadata: &[Header]) -> Value {
    let mut event = json!({"type": event_type, "tags": tags, "data": data});
    for Header { name, value } in metadata {
        event["metadata"][&*String::from_utf8_lossy(name)] = String::from_utf8_lossy(value).into();
    }
    event
}

fn shown_as_stored(event: &StoredEvent) -> Value {
    let data = serde_json::from_slice(&event.data).expect("JSON");
    shown(
        event.event_type.as_ref().expect("a type"),
        &event.tags,
        &data,
        &event.metadata,
    )
}

/// `None` if the data does not fit, which in a real program is an error of the compiler.
fn draft_of<E: Release>(event: &Value) -> Option<EventDraft<E>> {
    let variant = json!({field::<String>(&event["type"]): event["data"]});
    let mut draft = EventDraft::new(serde_json::from_value(variant).ok()?);
    for tag in field::<Vec<String>>(&event["tags"]) {
        draft = draft.with_tag(tag);
    }
    for (name, value) in field::<Map<_, _>>(&event["metadata"]) {
        draft = draft.with_metadata(name, field::<String>(&value));
    }
    Some(draft)
}

async fn perform_untyped(side: Side, leat: &Leat, step: &Value) -> Result<Value, EventError> {
    let stream = side.untyped(leat, BASIN, "shop");
    if step["do"] == "read" {
        let reader = stream.read_events(Query::all()).await?.into_stream();
        let events: Vec<_> = reader
            .map_ok(|event| shown_as_stored(&event))
            .try_collect()
            .await?;
        return Ok(json!({"events": events}));
    }
    let events = events_in(step).into_iter().map(|given| {
        let mut event = NewEvent::new(field::<String>(&given["type"]), given["data"].to_string());
        event.tags = field(&given["tags"]);
        for (name, value) in field::<Map<_, _>>(&given["metadata"]) {
            event = event.with_metadata(name, field::<String>(&value));
        }
        event
    });
    stream.append_events(events, None).await.expect("stored");
    Ok(json!({}))
}

async fn perform<E: Release>(
    side: Side,
    cluster: &Cluster,
    leat: &Leat,
    step: &Value,
) -> Result<Value, EventError> {
    let bank: EventStream<E> = side.typed(leat, BASIN, "shop");
    let query: Query = field(&step["query"]);
    let as_of = step["asOf"].as_u64();
    let own = QueryItem::of_type(E::TYPE).with_tag("wallet:a");
    let balance = EventModel::<u64, E>::fold("balance", own, 0, |cents, event| {
        *cents += event.data?.cents();
        Ok(())
    });
    let drafts: Option<Vec<EventDraft<E>>> = events_in(step).iter().map(draft_of).collect();
    match (step["do"].as_str().expect("an action"), drafts) {
        ("read", _) => {
            let read = EventRead::from(query).before(as_of.map(|position| position + 1));
            let mut reader = bank.read(read).await?;
            let mut events = Vec::new();
            while let Some(event) = reader.try_next().await? {
                let data = event.data?;
                events.push(match data.undeclared() {
                    Some(stored) => shown_as_stored(stored),
                    None => shown(
                        &event.event_type,
                        &event.tags,
                        &json!(data)[E::TYPE],
                        &event.metadata,
                    ),
                });
            }
            Ok(json!({"events": events}))
        }
        ("state", _) => match as_of {
            Some(position) => Ok(json!({"is": bank.state_at(&balance, position).await?})),
            None => Ok(json!({"is": bank.state(&balance).await?})),
        },
        ("erase", _) => Ok(json!({"count": bank.erase(Erase::matching(query)).await?.records})),
        (_, None) => Ok(json!({"error": "bad_argument"})),
        ("append", Some(drafts)) => bank.append(drafts).await.map(|_| json!({})),
        ("decide", Some(drafts)) => {
            let mut saw = Vec::new();
            let decide = |cents: &u64| {
                if saw.is_empty() {
                    let runtime = tokio::runtime::Handle::current();
                    tokio::task::block_in_place(|| {
                        runtime.block_on(run(side, cluster, &step["meanwhile"]));
                    });
                }
                saw.push(*cents);
                Ok::<_, !>(drafts.clone())
            };
            let decided = match step["commandId"].as_str() {
                Some(id) => bank.decide_once(id, &balance, decide).await,
                None => bank.decide(&balance, decide).await,
            };
            let appended = match decided {
                Err(CommandError::Failed(error)) => return Err(error),
                decided => decided.expect("not refused").expect("events"),
            };
            Ok(json!({"saw": saw, "outcome": if appended.is_repeat { "repeat" } else { "stored" }}))
        }
        (action, _) => panic!("unknown action {action}"),
    }
}

async fn run(side: Side, cluster: &Cluster, steps: &Value) {
    let leat = &Leat::over(cluster.process().service);
    shop_in(leat).await;
    for step in &field::<Vec<Value>>(steps) {
        let outcome = match step["client"].as_str().expect("a client") {
            "none" => perform_untyped(side, leat, step).await,
            "v1" => perform::<V1>(side, cluster, leat, step).await,
            "v1-reads-2" => perform::<V1Reads2>(side, cluster, leat, step).await,
            "v2" => perform::<V2>(side, cluster, leat, step).await,
            "v3" => perform::<V3>(side, cluster, leat, step).await,
            client => panic!("unknown client {client}"),
        };
        let seen = outcome.unwrap_or_else(|error| json!({"error": code_of(&error)}));
        assert_eq!(seen["error"], step["error"], "{step}");
        let read_events = (step["do"] == "read").then_some("events");
        for name in EXPECTATIONS.into_iter().chain(read_events) {
            if let Some(expected) = step.get(name) {
                assert_eq!(&seen[name], expected, "{step}");
            }
        }
    }
}

fn code_of(error: &EventError) -> &'static str {
    match error {
        EventError::BadEvent { .. } => "bad_event",
        EventError::UnknownVersion { .. } => "unknown_version",
        EventError::CommandIdInUse { .. } => "id_in_use",
        EventError::Declined(Declined::BeyondEnd { .. }) => "beyond_end",
        error => panic!("unexpected error: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_scenarios_for_declared_events_pass() {
    let scenarios: Vec<Value> = serde_json::from_str(SCENARIOS).unwrap();
    assert!(!scenarios.is_empty());
    let is_for_rust = |scenario: &Value| {
        let except = scenario["except"].as_array();
        !except.is_some_and(|languages| languages.contains(&"rust".into()))
    };
    for scenario in scenarios.into_iter().filter(is_for_rust) {
        for side in SIDES {
            println!("{side:?}: {}", scenario["name"]);
            run(side, &Cluster::new(), &scenario["steps"]).await;
        }
    }
}
