//! The sample of the manual that connects to a server.

use leat::typed::{CommandError, DomainEvent, EventModel, EventStream};
use leat::{Leat, QueryItem};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum SeatEvent {
    Booked { seat: u32 },
}

impl DomainEvent for SeatEvent {
    fn tags(&self) -> Vec<String> {
        let Self::Booked { seat } = self;
        vec![format!("seat:{seat}")]
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // This server stands in for your deployment.
    let token = "a-token-only-for-this-sample-0123456789";
    let router = Leat::open("memory:").await?.router(token)?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, router).into_future());

    let hall = EventStream::<SeatEvent>::connect(&url, Some(token), "concert-hall", "events")?;
    hall.set_up().await?;

    let seat = EventModel::capacity(QueryItem::tag("seat:7"), 1);
    let book = |free: &u64| match free {
        0 => Err("the seat is taken"),
        _ => Ok(vec![SeatEvent::Booked { seat: 7 }]),
    };
    hall.decide_once("request-1", &seat, book).await?;
    let second = hall.decide_once("request-2", &seat, book).await;
    assert!(matches!(second, Err(CommandError::Refused(_))));
    Ok(())
}

#[test]
fn the_sample_runs_as_the_manual_shows_it() {
    main().unwrap();
    let (_, code) = include_str!("connection_sample.rs")
        .split_once("\n\n")
        .unwrap();
    let (sample, _) = code.split_once("\n#[test]").unwrap();
    assert!(include_str!("../../../docs/events/library.md").contains(sample));
}
