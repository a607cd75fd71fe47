//! The latencies, bandwidths and prices of S3.
//!
//! With the clock of tokio paused, a minute of requests takes a second, and a busy machine does not change the result.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leat::storage::key;
use leat::store::{Counts, Operation};

/// Median and 99th percentile of the latencies of a storage class, in milliseconds, and its prices.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Class {
    put: (f64, f64),
    get: (f64, f64),
    list: (f64, f64),
    /// Dollars per million writes or LISTs, and per million GETs.
    prices: (f64, f64),
    uplink: Uplink,
    /// The bandwidth of a GET of a whole object, in MiB a second, if it is limited.
    downlink: Option<u32>,
    /// If this is the class of an express store: the latencies of the main store beside it.
    main_store: Option<&'static Self>,
    /// Time that comes on top of each request, in milliseconds.
    added_ms: f64,
    /// The share of a PUT's duration after which the store evaluates it.
    put_evaluated_at: f64,
}

/// The bandwidth for unconditional PUTs, such as those of chunks, in MiB a second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Uplink {
    Unlimited,
    PerConnection(u32),
    Shared(u32),
    /// 80 MiB a second for each connection until `after_mib` are sent, and then `shared` for all together.
    Falling {
        after_mib: usize,
        shared: u32,
    },
}

/// S3 Standard in most tests, whose bounds depend on these latencies. Published figures use [`OF_COSTS`].
pub(crate) const STANDARD: Class = Class {
    put: (40.0, 120.0),
    get: (15.0, 60.0),
    list: (30.0, 100.0),
    prices: (5.0, 0.4),
    uplink: Uplink::Unlimited,
    downlink: None,
    main_store: None,
    added_ms: 0.0,
    put_evaluated_at: 0.5,
};
/// S3 Standard in all measurements and in `infra/COSTS.md`. `docs/design/benchmarks.md` has the source of these latencies.
pub(crate) const OF_COSTS: Class = Class {
    put: (60.0, 120.0),
    get: (25.0, 50.0),
    list: (60.0, 120.0),
    ..STANDARD
};
/// An express store beside a main store of class `STANDARD`.
pub(crate) const EXPRESS: Class = Class {
    put: (7.0, 18.0),
    get: (4.0, 12.0),
    list: (8.0, 25.0),
    prices: (1.13, 0.03),
    main_store: Some(&STANDARD),
    ..STANDARD
};
/// The express store of all measurements, beside a main store of class `OF_COSTS`.
pub(crate) const EXPRESS_OF_COSTS: Class = Class {
    put: (15.0, 30.0),
    list: (15.0, 30.0),
    main_store: Some(&OF_COSTS),
    ..EXPRESS
};

impl Class {
    /// This class with requests that always take their median time.
    pub(crate) fn without_jitter(self) -> Self {
        Self {
            put: (self.put.0, self.put.0),
            get: (self.get.0, self.get.0),
            list: (self.list.0, self.list.0),
            ..self
        }
    }

    /// This class with a limited bandwidth.
    pub(crate) fn with_uplink(self, uplink: Uplink) -> Self {
        Self { uplink, ..self }
    }

    /// This class with a bandwidth for each connection in both directions, in MiB a second.
    pub(crate) fn with_bandwidth(self, rate: u32) -> Self {
        Self {
            uplink: Uplink::PerConnection(rate),
            downlink: Some(rate),
            ..self
        }
    }

    pub(crate) fn has_express_store(self) -> bool {
        self.main_store.is_some()
    }

    /// The same with GETs that take this time.
    pub(crate) fn with_get_ms(self, ms: f64) -> Self {
        Self {
            get: (ms, ms),
            ..self
        }
    }

    /// This class with another median for PUTs. Their 99th percentile keeps its ratio to the median.
    pub(crate) fn with_put_ms(self, median: f64) -> Self {
        Self {
            put: (median, median * self.put.1 / self.put.0),
            ..self
        }
    }

    /// This class with the same medians, and 99th percentiles that are longer by this factor.
    pub(crate) fn with_longer_tails(self, factor: f64) -> Self {
        let longer = |(median, slowest): (f64, f64)| (median, slowest * factor);
        Self {
            put: longer(self.put),
            get: longer(self.get),
            list: longer(self.list),
            ..self
        }
    }

    /// This class with a store that evaluates a PUT shortly before its response.
    pub(crate) fn evaluating_puts_late(self) -> Self {
        Self {
            put_evaluated_at: 0.9,
            ..self
        }
    }

    /// This class with requests that all take this much longer.
    pub(crate) fn slower_by_ms(self, added_ms: f64) -> Self {
        Self { added_ms, ..self }
    }

    /// Duration of a request in milliseconds, with a log-normal distribution. `random` yields numbers above 0 and at most 1.
    pub(crate) fn latency_ms(
        self,
        operation: Operation,
        key: &str,
        random: impl Fn() -> f64,
    ) -> f64 {
        let class = match self.main_store {
            Some(main_store) if !key.starts_with(key::EXPRESS) => *main_store,
            _ => self,
        };
        let (median, slowest) = match operation {
            Operation::Get | Operation::GetRange | Operation::Delete => class.get,
            Operation::Put | Operation::Create | Operation::Replace | Operation::Copy => class.put,
            Operation::List => class.list,
        };
        let normal = (-2.0 * random().ln()).sqrt() * (std::f64::consts::TAU * random()).cos();
        self.added_ms + median * (normal * (slowest / median).ln() / 2.326).exp()
    }

    /// Price of these requests in dollars.
    pub(crate) fn dollars(&self, counts: Counts) -> f64 {
        let Counts {
            get,
            get_range,
            put,
            create,
            replace,
            copy,
            delete: _,
            list,
        } = counts;
        let (write, read) = self.prices;
        ((put + create + replace + copy + list) as f64 * write + (get + get_range) as f64 * read)
            / 1e6
    }
}

/// The way between a process and its store.
#[derive(Debug)]
pub(super) struct Latencies {
    class: Class,
    random: Mutex<u64>,
    /// Extra time of each request.
    distance: Duration,
    /// Held by the upload that is using a shared uplink.
    sending: tokio::sync::Mutex<()>,
    sent_bytes: AtomicUsize,
}

impl Latencies {
    pub(super) fn new(class: Class, distance: Duration) -> Self {
        Self {
            class,
            random: Mutex::new(7),
            distance,
            sending: tokio::sync::Mutex::default(),
            sent_bytes: AtomicUsize::new(0),
        }
    }

    /// A random number above 0 and at most 1.
    fn random(&self) -> f64 {
        let mut state = self.random.lock().expect("no panic");
        *state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((*state >> 11) + 1) as f64 / (1u64 << 53) as f64
    }

    /// Waits until a body has passed the uplink. Uploads that share it take turns with their pieces.
    pub(super) async fn upload(&self, body: &[u8]) {
        match self.class.uplink {
            Uplink::Unlimited => {}
            Uplink::PerConnection(rate) => tokio::time::sleep(transfer_time(body, rate)).await,
            Uplink::Shared(rate) => {
                for piece in body.chunks(256 * 1024) {
                    let _turn = self.sending.lock().await;
                    tokio::time::sleep(transfer_time(piece, rate)).await;
                }
            }
            Uplink::Falling { after_mib, shared } => {
                for piece in body.chunks(256 * 1024) {
                    if self.sent_bytes.fetch_add(piece.len(), Ordering::Relaxed) < after_mib << 20 {
                        tokio::time::sleep(transfer_time(piece, 80)).await;
                    } else {
                        let _turn = self.sending.lock().await;
                        tokio::time::sleep(transfer_time(piece, shared)).await;
                    }
                }
            }
        }
    }

    /// Waits until the body of a response has arrived.
    pub(super) async fn download(&self, body: &[u8]) {
        if let Some(rate) = self.class.downlink {
            tokio::time::sleep(transfer_time(body, rate)).await;
        }
    }

    /// Waits before and after a request.
    pub(super) async fn around<T>(
        &self,
        operation: Operation,
        key: &str,
        request: impl Future<Output = T>,
    ) -> T {
        let ms = self.class.latency_ms(operation, key, || self.random());
        let evaluated_at = match operation {
            Operation::Put | Operation::Create | Operation::Replace => self.class.put_evaluated_at,
            _ => 0.5,
        };
        let part = |share: f64| Duration::from_secs_f64(ms * share / 1_000.0) + self.distance / 2;
        tokio::time::sleep(part(evaluated_at)).await;
        let answer = request.await;
        tokio::time::sleep(part(1.0 - evaluated_at)).await;
        answer
    }
}

/// The time that a body takes at this many MiB a second.
fn transfer_time(body: &[u8], rate: u32) -> Duration {
    Duration::from_secs(body.len() as u64) / (rate << 20)
}
