//! A store and its backup that a release has written, with the answers of that release.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::client::{Call, Client};

pub(crate) const ROOT_TOKEN: &str = "root-token-of-the-fixtures";
/// Basin without a cipher.
pub(crate) const BASIN: &str = "plain-basin";
/// Basin whose streams are in the journal of a folder, and whose feed has never been read.
pub(crate) const BUSY_BASIN: &str = "busy-basin";
/// Its streams, and the records in each.
pub(crate) const BUSY_STREAMS: usize = 32;
pub(crate) const BUSY_RECORDS: usize = 25;
/// Basin with a feed, and the indexed stream `shop`. Event N has the id `event-N`, the tag `seat:N` and the data of [`note`].
pub(crate) const EVENTS_BASIN: &str = "events-basin";
pub(crate) const EVENTS: u64 = 600;
/// Position of the event that was erased after the first generation of the backup. It and the next one are parked.
pub(crate) const ERASED: u64 = 250;
/// The paused subscription that has parked them.
pub(crate) const PARKING: &str = "/v1/basins/events-basin/subscriptions/picky";
/// Basin with the stream `wallets`. Its first events are large. Ann's deposits follow, and then one of Bob.
pub(crate) const WALLETS_BASIN: &str = "wallets-basin";
pub(crate) const LARGE_EVENTS: u64 = 4;
/// Ann's events: a saved state of 30 for the first two, and then a deposit of 5.
pub(crate) const BALANCE: &str = "/v1/streams/wallets/events?tag=wallet:ann&state=balance-1";
/// Bob's events, as his token reads them: a saved state of 7, and nothing after it.
pub(crate) const OWN_BALANCE: &str = "/v1/streams/wallets/events?state=balance-1";
/// The subscription that sends the deposits as events, a day after their arrival.
pub(crate) const DELAYED: &str = "/v1/basins/wallets-basin/subscriptions/delayed";
/// Basin with the stream `contracts`: an erased event that had [`ADDRESS`], a parked timer, and timers for two days and one day later.
pub(crate) const TIMERS_BASIN: &str = "timers-basin";
/// The subscription of those timers. Its receiver has quoted [`ADDRESS`] before the erasure, when it refused the first timer.
pub(crate) const RENEWALS: &str = "/v1/basins/timers-basin/subscriptions/renewals";
/// Basin with a feed, whose streams `trial-2` and `trial-1` have a timer for two days and for one day later.
pub(crate) const TRIALS_BASIN: &str = "trials-basin";
/// The subscription of the timers in that feed.
pub(crate) const TRIAL_ENDS: &str = "/v1/basins/trials-basin/subscriptions/ends";
/// A subscription that has sent a timer early.
pub(crate) const HASTY: &str = "/v1/basins/timers-basin/subscriptions/hasty";
pub(crate) const ADDRESS: &str = "ann@example.com";
/// Basin with the subscription [`WELCOMES`].
pub(crate) const HANDLERS_BASIN: &str = "handlers-basin";
/// A subscription for a handler in the process. The second of two events waits for that handler.
pub(crate) const WELCOMES: &str = "/v1/basins/handlers-basin/subscriptions/welcomes";
/// A subscription of the stream `guests`, whose first event has crashed two processes.
pub(crate) const BADGES: &str = "/v1/basins/handlers-basin/subscriptions/badges";
/// Subscription that wakes a worker for the bucket `chats`.
pub(crate) const WAKES: &str = "/v1/stream/__ds/subscriptions/agents";
/// Each is also the name of a basin that uses it.
pub(crate) const CIPHERS: [&str; 2] = ["aegis-256", "aes-256-gcm"];
/// URL of the main store, if it is a bucket.
pub(crate) const BUCKET_URL: &str = "s3://leat/release";
const ENCRYPTION_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
/// Limit of a fixture after decompression.
const JSON_BYTES_MAX: usize = 128 << 20;

/// Stored as JSON, compressed with zstd. Contents are in base64.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Fixture {
    /// Time at which the server was killed. Tests start their clock there.
    pub(crate) written_ms: u64,
    /// If it has both a bucket and a folder, the folder is the express store.
    #[serde(flatten)]
    pub(crate) store: Contents,
    /// Two generations, of which the second has all records.
    #[serde(default)]
    pub(crate) backup: Contents,
    /// Access token that may only read.
    pub(crate) token: Option<String>,
    /// An access token and a link that may only read the events of Ann.
    #[serde(default)]
    pub(crate) limited: Option<Limited>,
    /// An access token with `only_events` for the events of Bob, which has saved a state of [`OWN_BALANCE`].
    #[serde(default)]
    pub(crate) tenant_token: Option<String>,
    /// The mark of the stream `shop` before its erasure.
    #[serde(default)]
    pub(crate) mark_before_erasure: Option<String>,
    pub(crate) answers: Vec<Recorded>,
}

/// Credentials that are limited to a query.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Limited {
    pub(crate) token: String,
    pub(crate) link: String,
}

/// What is in a bucket and in a folder.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Contents {
    pub(crate) objects: BTreeMap<String, String>,
    pub(crate) files: BTreeMap<PathBuf, String>,
}

impl Contents {
    /// Writes the files into a folder.
    pub(crate) fn unpack(&self, folder: &Path) {
        for (path, content) in &self.files {
            let path = folder.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, BASE64_STANDARD.decode(content).unwrap()).unwrap();
        }
    }
}

/// A GET and its response.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Recorded {
    pub(crate) basin: String,
    pub(crate) path: String,
    /// Status, headers of Durable Streams, and body.
    pub(crate) response: Value,
}

impl Fixture {
    fn path(release: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join(format!("tests/compatibility/stores/{release}.json.zst"))
    }

    pub(crate) fn load(release: &str) -> Self {
        let compressed = std::fs::read(Self::path(release)).unwrap();
        // `decode_all` first fills its buffer with zeros, which is slow in a program that is not optimised.
        let json = zstd::bulk::decompress(&compressed, JSON_BYTES_MAX).unwrap();
        serde_json::from_slice(&json).unwrap()
    }

    pub(crate) fn save(&self, release: &str) {
        let file =
            std::fs::File::create_new(Self::path(release)).expect("a fixture is never replaced");
        zstd::stream::copy_encode(&serde_json::to_vec_pretty(self).unwrap()[..], file, 15).unwrap();
    }
}

impl Recorded {
    pub(crate) async fn get(client: &Client, basin: &str, path: &str) -> Self {
        let answer = in_basin(client.root("GET", path), basin)
            .open()
            .await
            .unwrap();
        let mut response = json!({"status": answer.status().as_u16()});
        for name in ["stream-next-offset", "stream-closed"] {
            response[name] = answer
                .headers()
                .get(name)
                .map(|value| value.to_str().unwrap())
                .into();
        }
        // The wording of errors may change.
        if answer.status().is_success() {
            let text = answer.text().await.unwrap();
            response["body"] = serde_json::from_str(&text).unwrap_or(Value::String(text));
        }
        Self {
            basin: basin.to_owned(),
            path: path.to_owned(),
            response,
        }
    }
}

/// Adds the headers for a basin.
pub(crate) fn in_basin(call: Call, basin: &str) -> Call {
    let call = call.header("s2-basin", basin);
    if CIPHERS.contains(&basin) {
        call.header("s2-encryption-key", ENCRYPTION_KEY)
    } else {
        call
    }
}

/// Acknowledges the first messages of `chats/1` for a wake, and ends the wake.
pub(crate) fn acknowledge(client: &Client, wake: &Value, messages: u64) -> Call {
    let acks = json!([{"stream": "chats/1", "offset": format!("{messages:016x}")}]);
    let body = json!({"wake_id": wake["wake_id"], "generation": wake["generation"], "acks": acks, "done": true});
    client
        .with_token(wake["token"].as_str().unwrap())
        .root("POST", &format!("{WAKES}/ack"))
        .json(&body)
}

/// An append of an idempotent producer to the Durable Stream `lobby`.
pub(crate) fn produce(client: &Client, seq: u64) -> Call {
    let call = client
        .root("POST", "/ds/rooms/lobby")
        .json(&seq.into())
        .header("producer-id", "worker");
    call.header("producer-epoch", "0")
        .header("producer-seq", &seq.to_string())
}

/// The data of an event of `shop`. Two hundred of them need a chunk.
pub(crate) fn note(position: u64) -> String {
    format!("note {position}.{}", "x".repeat(200))
}
