//! The places of stores and backups: one within the other, and copies between a bucket and a folder.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, os::unix::fs::symlink, sync::Arc};

use leat::store::{self, S3Options, Store, list_all};
use serde_json::json;

use crate::support::bucket_policy::overwrite;
use crate::support::client::{Client, WITHIN};
use crate::support::process::Process;
use crate::support::server::{ServerOptions, leat};
use crate::support::{s3::S3, s3_server::Ignored};
use crate::sweep_and_inspect::{files, text};

/// The objects of a place, as other programs see them.
type Contents = BTreeMap<String, Vec<u8>>;

/// A working directory, and an S3 server with the bucket `leat`.
struct Places {
    folder: tempfile::TempDir,
    s3: S3,
}

impl Places {
    fn new() -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            s3: S3::in_process(Ignored::Nothing),
        }
    }

    /// Runs a command, checks its exit code and a part of its output, and returns the output.
    fn run(&self, line: &str, code: i32, part: &str) -> String {
        let mut command = leat();
        command
            .args(line.split(' '))
            .env("LEAT_LOG", "warn")
            .current_dir(&self.folder);
        let output = command
            .envs(self.s3.variables())
            .env("AWS_CONFIG_FILE", "profiles")
            .output()
            .unwrap();
        let text = text(&output);
        assert!(
            output.status.code() == Some(code) && text.contains(part),
            "{line}: {text}"
        );
        assert!(!text.contains("damaged"), "{line}: {text}");
        text
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// Creates a store with one record.
    fn create(&self, stores: &str) {
        fs::write(self.path("line"), r#"{"stream":"s","body":"a"}"#).unwrap();
        self.run(
            &format!("import demo-basin --input line {stores}"),
            0,
            "Imported 1 record",
        );
    }

    fn bucket(&self, url: &str) -> Arc<dyn Store> {
        let options = S3Options::at(&format!("http://{}", self.s3.address), "test", "test");
        store::open(&url.parse().unwrap(), &options).unwrap()
    }

    async fn read(&self, place: &str) -> Contents {
        let mut contents = Contents::new();
        if let Some(name) = place.strip_prefix("s3://leat/") {
            let bucket = self.bucket("s3://leat");
            for listed in list_all(&*bucket, format!("{name}/")).await.unwrap() {
                let bytes = bucket.get(&listed.key).await.unwrap().unwrap().bytes;
                contents.insert(listed.key[name.len() + 1..].to_owned(), bytes.into());
            }
        } else {
            for file in files(self.folder.path(), place) {
                let key = file
                    .strip_prefix(self.path(place))
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .to_owned();
                contents.insert(key, fs::read(file).unwrap());
            }
        }
        contents.retain(|key, _| !key.starts_with(".leat/"));
        contents
    }

    /// Copies as `aws s3 sync` does.
    async fn copy(&self, from: &str, to: &str) {
        for (key, bytes) in self.read(from).await {
            if to.starts_with("s3://") {
                overwrite(&*self.bucket(to), &key, bytes.into()).await;
            } else {
                let path = Path::new(&self.path(to)).join(key);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, bytes).unwrap();
            }
        }
    }

    /// Fills a store with records in chunks and in manifests, and with a feed. Returns its export.
    async fn fill(&self, place: &str) -> String {
        let url = if place.starts_with("s3://") {
            place.to_owned()
        } else {
            self.path(place)
        };
        let server = ServerOptions::on(&url)
            .variables(&self.s3.variables())
            .start();
        let client = Client::with_basin_on(&server, "demo-basin").await;
        client
            .put("/basins/demo-basin/feed")
            .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
            .send()
            .await
            .is(200);
        for stream in ["a", "b"] {
            client.stream(stream).await;
            client
                .append_bodies(stream, &[&"x".repeat(100_000), &"y".repeat(100_000)])
                .await;
            client.append_bodies(stream, &["small"]).await;
        }
        drop(server);
        self.export(place)
    }

    fn export(&self, place: &str) -> String {
        self.run(
            &format!("export demo-basin --store {place} --output export"),
            0,
            "Exported 6 records",
        );
        fs::read_to_string(self.path("export")).unwrap()
    }
}

#[test]
fn a_backup_and_a_store_in_folders_must_be_apart_however_they_are_written() {
    let places = Places::new();
    let stores = "--store ./all/store --express-store ./express";
    places.create(stores);
    symlink("all/store", places.path("link")).unwrap();
    symlink("all/store/later", places.path("nowhere")).unwrap();
    for (backup, why) in [
        ("./all/store", "is within the store"),
        ("./all/store/new/b", "is within the store"),
        ("./express/../all/store/b", "is within the store"),
        ("./missing/../all/store/b", "is within the store"),
        ("./link/b", "is within the store"),
        ("./link/../store/b", "is within the store"),
        ("./nowhere", "is within the store"),
        (
            "./all/store/b --backup-profile vault",
            "is within the store",
        ),
        ("./express/b", "is within the express store"),
        ("./all", "contains the store"),
    ] {
        let said = places.run(&format!("backup {stores} --to {backup}"), 1, why);
        assert!(
            said.contains("choose another place for the backup"),
            "{said}"
        );
    }
    places.create("--store ./plain");
    for store in [
        format!("file://{}/", places.path("plain")),
        "./link/../../plain".to_owned(),
    ] {
        places.run(
            &format!("backup --store {store} --to ./plain/b"),
            1,
            "is within the store",
        );
    }

    places.run(
        &format!("backup {stores} --to ./all/store-backup"),
        0,
        "Saved generation",
    );
    for (stores, why) in [
        ("--store ./link/../store-backup/new", "contains the store"),
        (
            "--store ./new --express-store ./all/store-backup/new",
            "contains the express store",
        ),
        ("--store ./link/..", "is within the store"),
    ] {
        let said = places.run(
            &format!("restore --from ./all/store-backup --yes {stores}"),
            1,
            why,
        );
        assert!(said.contains("restore into another place"), "{said}");
    }
}

#[test]
fn a_backup_and_a_store_in_buckets_must_be_apart_unless_their_servers_differ() {
    let places = Places::new();
    let other = S3::in_process(Ignored::Nothing);
    let profile = |name: &str, s3: &S3| {
        let key = "aws_access_key_id = test\naws_secret_access_key = test";
        format!(
            "[profile {name}]\n{key}\nendpoint_url = http://{}/\n",
            s3.address
        )
    };
    fs::write(
        places.path("profiles"),
        profile("same", &places.s3) + &profile("other", &other),
    )
    .unwrap();
    let stores = "--store s3://leat/all/store --express-store s3://leat/express";
    places.create(stores);
    let by_name = format!(
        "http://{}/leat/all/store/b",
        places.s3.address.replace("127.0.0.1", "localhost")
    );
    for (backup, code, part) in [
        (
            "s3://leat/all/store/b --backup-profile same",
            1,
            "is within the store",
        ),
        (&by_name, 1, "is within the store"),
        ("s3://leat/express/b/", 1, "is within the express store"),
        ("s3://leat", 1, "contains the store"),
        (
            "s3://leat/all/store/b --backup-profile other",
            0,
            "Saved generation",
        ),
        ("s3://leat/all/store-backup", 0, "Saved generation"),
    ] {
        places.run(&format!("backup {stores} --to {backup}"), code, part);
    }
}

#[tokio::test]
async fn a_backup_that_was_downloaded_or_uploaded_is_restored_but_not_changed() {
    for (backup, copy, origin) in [
        ("s3://leat/b", "./copy", "bucket"),
        ("./b", "s3://leat/copy", "folder"),
    ] {
        let places = Places::new();
        let exported = places.fill("./store").await;
        for _ in 0..2 {
            places.run(
                &format!("backup --store ./store --to {backup}"),
                0,
                "Saved generation",
            );
        }
        places.copy(backup, copy).await;
        places.run(
            &format!("generations --from {copy} --verify"),
            0,
            "2 generations",
        );
        places.run(
            &format!("restore --from {copy} --store ./new --yes"),
            0,
            "Restored",
        );
        assert!(places.export("./new") == exported);

        for line in [
            "backup --store ./store --to",
            "backup --store ./store --full --to",
            "generations --keep-days 0 --from",
        ] {
            let said = places.run(
                &format!("{line} {copy}"),
                1,
                &format!("was copied from a {origin}"),
            );
            assert!(
                said.contains("choose another place for new backups"),
                "{said}"
            );
        }
        assert!(places.read(copy).await == places.read(backup).await);

        // A generation of the usual form beside the copied ones stays readable.
        let usual = format!("{copy}-usual");
        places.run(
            &format!("backup --store ./store --to {usual}"),
            0,
            "Saved generation",
        );
        places.copy(&usual, copy).await;
        places.run(
            &format!("generations --from {copy} --verify"),
            0,
            "3 generations",
        );
    }
}

#[tokio::test]
async fn a_store_that_was_downloaded_or_uploaded_is_read_and_moved_but_not_changed() {
    for (store, copy, origin) in [
        ("s3://leat/s", "./copy", "bucket"),
        ("./s", "s3://leat/copy", "folder"),
    ] {
        let places = Places::new();
        let exported = places.fill(store).await;
        places.copy(store, copy).await;
        places.run(
            &format!("inspect --verify --store {copy}"),
            0,
            "no problems",
        );
        places.run(
            &format!("repair --dry-run --store {copy}"),
            0,
            "no problems",
        );
        assert!(places.export(copy) == exported);
        places.run(
            &format!("backup --store {copy} --to ./b"),
            0,
            "Saved generation",
        );
        places.run("restore --from ./b --store ./new --yes", 0, "Restored");
        assert!(places.export("./new") == exported);

        for line in [
            "repair --yes",
            "sweep",
            "import demo-basin --input export",
            "restore --from ./b demo-basin --yes",
        ] {
            let said = places.run(
                &format!("{line} --store {copy}"),
                1,
                &format!("was copied from a {origin}"),
            );
            assert!(
                said.contains("with `leat backup` and `leat restore`"),
                "{said}"
            );
        }
        let options = ServerOptions::on(copy).variables(&places.s3.variables());
        let mut server = Process::start("leat", options.command().current_dir(&places.folder));
        assert!(
            !server.wait(WITHIN * 3).success() && server.stderr.text().contains("was copied from")
        );
        assert!(places.read(copy).await == places.read(store).await);

        let back = format!("{store}-back");
        places.copy(copy, &back).await;
        places.run(
            &format!("import demo-basin --input export --store {back}"),
            0,
            "Skipped 6 records",
        );
    }
}
