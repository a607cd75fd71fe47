//! A connected stream of the library, with a limited token and a function behind each gateway.

use std::assert_matches;

use futures::TryStreamExt;
use leat::typed::{DomainEvent, EventError, EventModel, EventStream};
use leat::{Erase, Error, Query, QueryItem};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::function::{BASIN, Function, TIMEOUT};
use crate::gateway_events::{Call, GATEWAYS, Gateway};
use crate::gateway_server;
use crate::support::fault_proxy::{Fault, FaultProxy};

const ROOT_TOKEN: &str = "the-root-token-of-this-test-0123456789";
/// Gateways decode paths in different ways.
const STREAM: &str = "hall:ü 1";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum SeatEvent {
    Booked { tenant: String },
}

impl DomainEvent for SeatEvent {
    fn tags(&self) -> Vec<String> {
        let Self::Booked { tenant } = self;
        vec![tenant.clone()]
    }
}

fn connect(url: &str, token: &str) -> EventStream<SeatEvent> {
    EventStream::connect(url, Some(token), BASIN, STREAM).unwrap()
}

/// Issues a token that may only read and append the events with one tag.
async fn token_for(function: &Function, tenant: &str) -> String {
    let scope = json!({
        "basins": {"exact": BASIN},
        "streams": {"exact": STREAM},
        "ops": ["read", "append"],
        "only_events": [{"tags": [tenant]}],
    });
    let issue = Call::new("POST", "/v1/access-tokens")
        .header("authorization", &format!("Bearer {ROOT_TOKEN}"))
        .json(&json!({"id": tenant, "scope": scope}));
    let issued = function.call(Gateway::Url, issue).await.is(201).json();
    issued["access_token"].as_str().unwrap().to_owned()
}

async fn book_behind(function: &Function, gateway: Gateway) {
    let url = gateway_server::open(&function.runtime, gateway, TIMEOUT).await;
    let operator = connect(&url, ROOT_TOKEN);
    operator.set_up().await.unwrap();
    let tenant = format!("tenant-{gateway:?}");
    let token = token_for(function, &tenant).await;
    let proxy = FaultProxy::before(url.trim_start_matches("http://")).await;
    let hall = connect(&format!("http://{}", proxy.address), &token);
    hall.set_up().await.unwrap();

    let booked = SeatEvent::Booked {
        tenant: tenant.clone(),
    };
    let seats = EventModel::capacity(QueryItem::tag(&tenant), 100);
    let book = |_: &u64| Ok::<_, !>(vec![booked.clone(); 4]);
    let mut follower = hall.follow(Query::all()).await.unwrap();
    for fault in [
        Fault::DropAfterApply,
        Fault::AnswerAfterApply(200),
        Fault::AnswerAfterApply(502),
    ] {
        proxy.inject("POST", "/events?", 1, fault);
        for is_repeat in [false, true] {
            let appended = hall.decide_once(&format!("{fault:?}"), &seats, book).await;
            assert_eq!(appended.unwrap().unwrap().is_repeat, is_repeat);
        }
    }
    assert_eq!(proxy.met(), 3);
    assert_eq!(hall.state(&seats).await.unwrap(), 88);
    assert_eq!(proxy.seen("PUT", "/state"), 1);
    assert_eq!(connect(&url, &token).state(&seats).await.unwrap(), 88);
    assert_eq!(
        follower.try_next().await.unwrap().unwrap().data,
        Ok(booked.clone())
    );

    let requests = proxy.log().len();
    hall.decide_once("warm", &seats, book).await.unwrap();
    assert_eq!(proxy.log().len(), requests + 2);
    let no_models: EventModel<Vec<u64>, SeatEvent> =
        std::iter::empty::<EventModel<u64, SeatEvent>>().collect();
    hall.decide(&no_models, |_| book(&0)).await.unwrap();

    let foreign = seats.and(EventModel::capacity(QueryItem::tag("other"), 1));
    let erase = Erase::matching(Query::tag(&tenant));
    for denied in [
        hall.state(&foreign).await.map(drop),
        hall.append([SeatEvent::Booked {
            tenant: "other".to_owned(),
        }])
        .await
        .map(drop),
        hall.erase(erase.clone()).await.map(drop),
    ] {
        assert_matches!(
            &denied,
            Err(EventError::Store(Error::Denied { reason: leat::DenialReason::Permission, message: why, .. })) if why.contains("token")
        );
    }
    assert_eq!(operator.erase(erase).await.unwrap().records, 20);
    operator.untyped().drop_states().await.unwrap();
    assert!(
        hall.last(Query::all())
            .await
            .unwrap()
            .unwrap()
            .data
            .is_err()
    );
}

#[tokio::test]
async fn commands_with_a_limited_token_are_stored_once_although_responses_are_lost() {
    for (responses, gateways) in [("buffer", &GATEWAYS[..]), ("stream", &[Gateway::Url][..])] {
        let variables = [
            ("LEAT_AUTH", ""),
            ("LEAT_ROOT_TOKEN", ROOT_TOKEN),
            ("LEAT_RESPONSES", responses),
        ];
        let function = Function::with(&variables).await;
        for gateway in gateways {
            Box::pin(book_behind(&function, *gateway)).await;
        }
    }
}
