//! The metric of a feed's obstacle follows its cause, although nobody reads the feed on that server.

use std::time::Duration;

use axum::{Router, body::Body};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::time::sleep;
use tower::ServiceExt;

use crate::api::{ApiOptions, router};
use crate::service::feed::recheck_obstacles;
use crate::service::{Options, Service};
use crate::store::{Outage, SimulatedBucket, list_all};
use crate::tests::simulated_time;
use crate::types::time::Clock;

const FEED: &str = "/v1/basins/test-basin/feed";
const TAIL: &str = "/v1/streams/$all/records/tail";
const TWO_MINUTES: Duration = Duration::from_secs(120);

struct Server(Router);

impl Server {
    fn start(bucket: &SimulatedBucket, clock: &Clock) -> Self {
        let service = Service::new(bucket.store(), clock.clone(), Options::default());
        tokio::spawn(recheck_obstacles(service.feeds().clone()));
        Self(router(service, ApiOptions::default()))
    }

    async fn send(&self, method: &str, path: &str, body: &'static str) -> u16 {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("s2-basin", "test-basin")
            .header("content-type", "application/json")
            .body(Body::from(body))
            .unwrap();
        let response = self.0.clone().oneshot(request).await.unwrap();
        response.status().as_u16()
    }
}

/// Two servers on a store whose feed has not collected the stream `a` yet. Also returns the key of its manifest.
async fn servers(bucket: &SimulatedBucket) -> ([Server; 2], String) {
    let clock = Clock::system();
    let [first, second] = [(); 2].map(|()| Server::start(bucket, &clock));
    let basin = r#"{"basin": "test-basin"}"#;
    assert_eq!(second.send("POST", "/v1/basins", basin).await, 201);
    assert_eq!(second.send("PUT", "/v1/streams/a", "{}").await, 201);
    let manifests = list_all(&*bucket.store(), "manifest/".to_owned()).await;
    let manifest = manifests.unwrap().pop().unwrap().key;
    let week = r#"{"history":false,"retention_policy":{"age":604800}}"#;
    assert_eq!(second.send("PUT", FEED, week).await, 200);
    assert_eq!(first.send("GET", TAIL, "").await, 200);
    let batch = r#"{"records": [{"body": "x"}]}"#;
    assert_eq!(
        second.send("POST", "/v1/streams/a/records", batch).await,
        200
    );
    ([first, second], manifest)
}

fn obstacles(recorder: &PrometheusRecorder) -> usize {
    let text = recorder.handle().render();
    let is_raised = |line: &&str| line.starts_with("leat_feed_obstacles") && !line.ends_with(" 0");
    text.lines().filter(is_raised).count()
}

#[test]
fn an_obstacle_stays_while_the_damage_lasts_and_ends_with_it_or_with_the_feed() {
    simulated_time::run(async {
        for is_repaired in [true, false] {
            let recorder = PrometheusBuilder::new().build_recorder();
            let _recording = metrics::set_default_local_recorder(&recorder);
            let bucket = SimulatedBucket::default();
            let store = bucket.store();
            let ([first, second], manifest) = servers(&bucket).await;
            let intact = store.get(&manifest).await.unwrap().unwrap().bytes;
            store.put(&manifest, "damaged".into()).await.unwrap();
            assert_eq!(first.send("GET", TAIL, "").await, 200);
            sleep(10 * TWO_MINUTES).await;
            assert_eq!(obstacles(&recorder), 1);

            if is_repaired {
                store.put(&manifest, intact).await.unwrap();
            } else {
                second.send("DELETE", FEED, "").await;
            }
            sleep(TWO_MINUTES).await;
            assert_eq!(obstacles(&recorder), 0);
        }
    });
}

#[test]
fn an_obstacle_ends_after_an_outage_and_the_rechecks_end_with_it() {
    simulated_time::run(async {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let bucket = SimulatedBucket::default();
        let ([first, _], _) = servers(&bucket).await;
        // The read has loaded the feed's manifest when the outage begins.
        bucket.set_outage(Outage::delays(Duration::from_millis(500)));
        let outage = async {
            sleep(Duration::from_millis(800)).await;
            bucket.set_outage(Outage::DOWN);
        };
        assert_eq!(tokio::join!(first.send("GET", TAIL, ""), outage).0, 503);
        sleep(10 * TWO_MINUTES).await;
        assert_eq!(obstacles(&recorder), 1);

        bucket.set_outage(Outage::None);
        sleep(TWO_MINUTES).await;
        assert_eq!(obstacles(&recorder), 0);
        bucket.start_recording(None);
        sleep(10 * TWO_MINUTES).await;
        assert!(bucket.end_recording().is_empty());
    });
}
