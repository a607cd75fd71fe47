//! The command `enrol` of the manual: as it is shown, and with lost responses.

use leat::testing::given;
use leat::typed::{CommandError, DomainEvent, EventModel, EventStream};
use leat::{Leat, Query, QueryItem};
use serde::{Deserialize, Serialize};

// The name of a variant is the type of the event, and its content is the data.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum SchoolEvent {
    Enrolled { student: u32, course: u32 },
    Graduated { student: u32 },
}

impl DomainEvent for SchoolEvent {
    fn tags(&self) -> Vec<String> {
        match self {
            Self::Enrolled { student, course } => {
                vec![format!("student:{student}"), format!("course:{course}")]
            }
            Self::Graduated { student } => vec![format!("student:{student}")],
        }
    }
}

#[derive(Debug, PartialEq)]
enum Refusal {
    CourseIsFull,
    StudentIsBusy,
}

fn is_busy(student: u32) -> EventModel<bool, SchoolEvent> {
    EventModel::fold(
        "is-busy-1",
        Query::tag(format!("student:{student}")),
        false,
        |is_busy, event| {
            *is_busy = matches!(event.data?, SchoolEvent::Enrolled { .. });
            Ok(())
        },
    )
}

async fn enrol(
    school: &EventStream<SchoolEvent>,
    request_id: &str,
    student: u32,
    course: u32,
) -> Result<(), CommandError<Refusal>> {
    let seats = EventModel::capacity(
        QueryItem::of_type("enrolled").with_tag(format!("course:{course}")),
        2,
    );
    let model = seats.and(is_busy(student));
    // With the id, a retry gets the first result, and is not refused because of its own event.
    let decided = school.decide_once(request_id, &model, |state| match state {
        (0, _) => Err(Refusal::CourseIsFull),
        (_, true) => Err(Refusal::StudentIsBusy),
        _ => Ok(vec![SchoolEvent::Enrolled { student, course }]),
    });
    decided.await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let leat = Leat::open("memory:").await?; // or "./leat-data", or "s3://my-bucket/leat"
    let school = EventStream::new(&leat, "my-school", "events")?; // a basin's name needs at least 8 characters
    school.set_up().await?;

    assert!(enrol(&school, "r1", 1, 7).await.is_ok());
    assert!(enrol(&school, "r1", 1, 7).await.is_ok()); // a retry
    assert!(school.state(&is_busy(1)).await?);
    let (second, third) = tokio::join!(enrol(&school, "r2", 2, 7), enrol(&school, "r3", 3, 7));
    assert_ne!(second.is_ok(), third.is_ok()); // one of them gets the last seat
    leat.close().await;

    // In a `#[tokio::test]`, state the given events, the command, and what it should do.
    let enrolled = |course| SchoolEvent::Enrolled { student: 1, course };
    given([])
        .when(async |school| enrol(school, "r1", 1, 7).await)
        .await
        .then([enrolled(7)]);
    given([enrolled(7)])
        .when(async |school| enrol(school, "r2", 1, 8).await)
        .await
        .then_refused(Refusal::StudentIsBusy);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::helpers::bad_day::{BadDay, assert_is_in_manual, retried};

    #[test]
    fn the_sample_runs_as_the_manual_shows_it() {
        main().unwrap();
        assert_is_in_manual(include_str!("school_sample.rs"));
    }

    #[apply(simulated_test!)]
    async fn an_enrolment_whose_response_is_lost_takes_one_seat_and_its_retries_succeed() {
        let leat = Leat::open("memory:").await.unwrap();
        let day = BadDay::new(&leat, "my-school", "events");
        let school = &day.stream;
        school.set_up().await.unwrap();

        let requests = [
            ("r1", 1, 7, Ok(())),
            ("r2", 1, 8, Err(Refusal::StudentIsBusy)),
            ("r3", 2, 7, Ok(())),
            ("r4", 3, 7, Err(Refusal::CourseIsFull)),
        ];
        // The second round repeats each request after the course has become full.
        for (id, student, course, expected) in requests.iter().chain(requests.iter().rev()) {
            let outcome = retried(async || enrol(school, id, *student, *course).await).await;
            assert_eq!(outcome, *expected, "{id}");
        }
        assert_eq!(day.lost_responses(), 2);
        let last = school.last(Query::all()).await.unwrap().unwrap();
        assert_eq!(last.position, 1);
    }
}
