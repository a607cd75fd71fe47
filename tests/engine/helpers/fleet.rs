//! Appends that reach one stream at random times, through as many functions as they need.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;
use leat::service::ServiceError as Error;
use leat::store::{Counts, Operation};
use leat::{Condition, NewEvent, Query};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until};

use crate::helpers::cluster::{Cluster, Process, target};
use crate::helpers::durable_streams::{new, post};
use crate::helpers::fake_store::latencies::{Class, STANDARD};
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::simulated_loads::{FiveSeeds, simulate_with_seed};

/// Price of a function of 512 MB.
const DOLLARS_PER_SECOND: f64 = 8.33e-6;
/// Functions that exist at the start. Another one starts whenever all are in use.
const FIRST_FUNCTIONS: usize = 12;
/// Time in which the fleet grows, before the measurement begins.
const WARM_UP: Duration = Duration::from_secs(4);

/// Which idle function gets a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Choice {
    LastUsed,
    Any,
}

/// What a client sends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Append,
    /// A read of a new tag, and an append on the condition that the tag is still new.
    Command,
    /// An append to a Durable Stream, which may be larger than a batch of records.
    Post,
}

/// How a load reaches its rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Start {
    /// The rate rises during the first half of the warm-up.
    Ramp,
    /// The load begins at its full rate, and has no warm-up.
    Step,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) class: Class,
    pub(crate) per_sec: f64,
    /// Appends after the warm-up.
    pub(crate) appends: usize,
    pub(crate) choice: Choice,
    pub(crate) work: Work,
    pub(crate) start: Start,
    /// The number of appends after which the store refuses all writes.
    pub(crate) refuses_after: Option<usize>,
    pub(crate) seed: u64,
}

pub(crate) const LOAD: Load = Load {
    class: STANDARD,
    per_sec: 20.0,
    appends: 2_000,
    choice: Choice::LastUsed,
    work: Work::Append,
    start: Start::Ramp,
    refuses_after: None,
    seed: 1,
};

/// The latencies are those of the appends. The price includes the reads of commands, and the time of the functions.
#[derive(Debug)]
pub(crate) struct Measured {
    /// Appends with any error, also during the warm-up.
    pub(crate) failures: usize,
    pub(crate) unknown_outcomes: usize,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// The latency of the slowest append, also during the warm-up.
    pub(crate) longest_ms: u128,
    pub(crate) puts: f64,
    pub(crate) gets: f64,
    pub(crate) lists: f64,
    pub(crate) dollars_per_million: f64,
}

/// What a request has cost.
struct Bill {
    requests: Counts,
    function_time: Duration,
}

/// What became of an append.
struct Appended {
    body: String,
    outcome: Result<(), Error>,
    latency: Duration,
}

/// Functions that serve one request at a time.
pub(crate) struct Fleet {
    pub(crate) cluster: Cluster,
    load: Load,
    has_ended: Cell<bool>,
    idle: RefCell<Vec<Process>>,
    random: RefCell<fastrand::Rng>,
    /// The end of the warm-up.
    billed_from: Instant,
    bills: RefCell<Vec<Bill>>,
}

impl Fleet {
    /// Whether the load goes on.
    pub(crate) fn is_loaded(&self) -> bool {
        !self.has_ended.get()
    }

    fn take_function(&self) -> Process {
        let mut idle = self.idle.borrow_mut();
        match (idle.len(), self.load.choice) {
            (0, _) => self.cluster.process(),
            (count, Choice::LastUsed) => idle.remove(count - 1),
            (count, Choice::Any) => idle.swap_remove(self.random.borrow_mut().usize(..count)),
        }
    }

    /// Returns the answer of a function, and its latency. The function is idle again when its background work has ended.
    pub(crate) async fn call<T>(
        self: &Rc<Self>,
        work: impl AsyncFnOnce(&Process) -> T,
    ) -> (T, Duration) {
        let process = self.take_function();
        let before = process.meter.counts();
        let began = Instant::now();
        let answer = work(&process).await;
        let fleet = self.clone();
        spawn_local(async move {
            process.service.wait_until_idle().await;
            if began >= fleet.billed_from {
                fleet.bills.borrow_mut().push(Bill {
                    requests: process.meter.counts() - before,
                    function_time: began.elapsed(),
                });
            }
            fleet.idle.borrow_mut().push(process);
        });
        (answer, began.elapsed())
    }

    async fn append(self: Rc<Self>, number: usize) -> Appended {
        let body = format!("{number:0200}");
        let (outcome, latency) = match self.load.work {
            Work::Append => {
                let append =
                    async |process: &Process| process.append("s", &[&body]).await.map(drop);
                self.call(append).await
            }
            Work::Command => self.command(number.to_string(), &body).await,
            Work::Post => self.post(&body).await,
        };
        Appended {
            body,
            outcome,
            latency,
        }
    }

    /// Appends a line to the Durable Stream.
    async fn post(self: &Rc<Self>, line: &str) -> (Result<(), Error>, Duration) {
        let message = post(format!("{line}\n").as_bytes());
        let append = async |process: &Process| match process.post("s", message).await {
            Ok(_) => Ok(()),
            Err(leat::service::DurableError::Other(error)) => Err(error),
            Err(error) => panic!("{error:?}"),
        };
        self.call(append).await
    }

    async fn command(self: &Rc<Self>, tag: String, body: &str) -> (Result<(), Error>, Duration) {
        let stream = target("s");
        let query = Query::tag(tag.clone());
        let read = async |process: &Process| {
            let events = process.service.events();
            let reader = events.open_reader(&stream, query.clone().into()).await;
            reader.expect("opened").read_page(10).await.expect("read")
        };
        let (page, _) = self.call(read).await;
        let event = NewEvent::new("ordered", body.to_owned()).with_tag(tag);
        let condition = Condition::no_match(query).after(page.head);
        let append = async |process: &Process| {
            let events = process.service.events();
            let appended = events
                .append_events(&stream, vec![event], Some(condition))
                .await?;
            appended.expect("the tag is new");
            Ok(())
        };
        self.call(append).await
    }

    /// Sends the load. Returns the appends of the warm-up, and then the measured ones.
    async fn send_load(self: &Rc<Self>, store: &Faulty) -> Vec<Appended> {
        let load = self.load;
        let mut random = fastrand::Rng::with_seed(load.seed);
        let mut arrival = Instant::now();
        let mut appends = Vec::new();
        let mut measured = 0;
        while measured < load.appends {
            let warm_up_left = self.billed_from.saturating_duration_since(arrival);
            let share = (1.8 - 1.6 * warm_up_left.div_duration_f64(WARM_UP)).min(1.0);
            arrival += Duration::from_secs_f64(-(1.0 - random.f64()).ln() / load.per_sec / share);
            sleep_until(arrival).await;
            if load.refuses_after == Some(appends.len()) {
                for operation in [Operation::Put, Operation::Create, Operation::Replace] {
                    store.inject(operation, "", usize::MAX, Fault::Refused);
                }
            }
            measured += usize::from(arrival >= self.billed_from);
            appends.push(spawn_local(Box::pin(self.clone().append(appends.len()))));
        }
        self.has_ended.set(true);
        try_join_all(appends).await.expect("no append panics")
    }
}

fn is_unknown(append: &Appended) -> bool {
    matches!(append.outcome, Err(Error::Indefinite { .. }))
}

/// Checks that each acknowledged append is stored once, and that no append with a definite error is stored.
fn check_stored(appends: &[Appended], stored: &[String]) {
    // The work beside the load has records, too.
    let sent: HashSet<_> = appends.iter().map(|append| &append.body).collect();
    let stored: Vec<_> = stored.iter().filter(|body| sent.contains(body)).collect();
    let distinct: HashSet<_> = stored.iter().copied().collect();
    assert_eq!(distinct.len(), stored.len(), "records are stored twice");
    for append in appends.iter().filter(|append| !is_unknown(append)) {
        let Appended { body, outcome, .. } = append;
        assert_eq!(distinct.contains(body), outcome.is_ok(), "{outcome:?}");
    }
}

async fn run<T>(
    cluster: Cluster,
    load: Load,
    beside: impl AsyncFnOnce(&Rc<Fleet>) -> T,
) -> (Measured, T) {
    let store = Faulty::over(cluster.store.clone());
    let cluster = Cluster {
        store: store.clone().into_store(),
        ..cluster
    };
    let reader = cluster.process_with_basin().await;
    let first = NewEvent::new("opened", "first");
    match load.work {
        Work::Append => drop(reader.append("s", &["first"]).await.expect("created")),
        Work::Command => {
            let events = reader.service.events();
            let appended = events.append_events(&target("s"), vec![first], None).await;
            appended.expect("answered").expect("created");
        }
        Work::Post => drop(reader.create("s", &new("first\n")).await.expect("created")),
    }
    let fleet = Rc::new(Fleet {
        idle: RefCell::new((0..FIRST_FUNCTIONS).map(|_| cluster.process()).collect()),
        cluster,
        load,
        has_ended: Cell::new(false),
        random: RefCell::new(fastrand::Rng::with_seed(!load.seed)),
        billed_from: match load.start {
            Start::Ramp => Instant::now() + WARM_UP,
            Start::Step => Instant::now(),
        },
        bills: RefCell::default(),
    });
    let after_warm_up = async {
        sleep_until(fleet.billed_from).await;
        beside(&fleet).await
    };
    let (appends, output) = tokio::join!(fleet.send_load(&store), Box::pin(after_warm_up));
    // The last functions finish their background work.
    sleep(Duration::from_secs(1)).await;
    let stored = match load.work {
        Work::Append | Work::Command => reader.bodies("s").await,
        Work::Post => {
            let text = reader.text("s").await.expect("read");
            text.lines().map(str::to_owned).collect()
        }
    };
    check_stored(&appends, &stored);

    let measured = &appends[appends.len() - load.appends..];
    let mut latencies: Vec<_> = measured.iter().map(|append| append.latency).collect();
    latencies.sort_unstable();
    let percentile_ms =
        |percent: usize| latencies[(latencies.len() - 1) * percent / 100].as_millis() as f64;
    let bills = fleet.bills.borrow();
    let mean = |of: &dyn Fn(&Bill) -> f64| bills.iter().map(of).sum::<f64>() / load.appends as f64;
    let mean_requests = |of: fn(Counts) -> u64| mean(&|bill| of(bill.requests) as f64);
    let dollars = |bill: &Bill| {
        load.class.dollars(bill.requests) + DOLLARS_PER_SECOND * bill.function_time.as_secs_f64()
    };
    let measured = Measured {
        failures: appends.iter().filter(|it| it.outcome.is_err()).count(),
        unknown_outcomes: appends.iter().filter(|it| is_unknown(it)).count(),
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
        longest_ms: appends
            .iter()
            .map(|it| it.latency.as_millis())
            .fold(0, u128::max),
        puts: mean_requests(|c| c.put + c.create + c.replace + c.copy),
        gets: mean_requests(|c| c.get + c.get_range),
        lists: mean_requests(|c| c.list),
        dollars_per_million: mean(&dollars) * 1e6,
    };
    (measured, output)
}

pub(crate) fn measure(load: Load) -> Measured {
    measure_beside(load, async |_| ()).0
}

/// Measures a load while other work runs, which begins after the warm-up.
pub(crate) fn measure_beside<T>(
    load: Load,
    beside: impl AsyncFnOnce(&Rc<Fleet>) -> T,
) -> (Measured, T) {
    simulate_with_seed(load.seed, load.class, async |cluster| {
        LocalSet::new().run_until(run(cluster, load, beside)).await
    })
}

pub(crate) fn measure_five_seeds(load: Load) -> FiveSeeds<Measured> {
    FiveSeeds::measure(|seed| measure(Load { seed, ..load }))
}

pub(crate) fn failures(runs: &FiveSeeds<Measured>) -> usize {
    runs.0.iter().map(|measured| measured.failures).sum()
}
