//! A store and its backup in folders, for the tests of `leat repair --from`.

use std::path::PathBuf;

use leat::storage::format::manifest::Manifest;
use serde_json::json;
use tempfile::TempDir;

use crate::support::client::Client;
use crate::support::server::{Server, ServerOptions};
use crate::sweep_and_inspect::{files, leat, text};

const ROOT: &str = "the-root-token-of-this-test";

/// Each file of a store begins with its version.
pub(crate) const FILE_VERSION_BYTES: usize = 16;

/// A store in a folder, and the place of its backup.
pub(crate) struct Site {
    pub(crate) store: TempDir,
    pub(crate) backup: TempDir,
}

impl Site {
    /// A store in whose basin each of these streams has the records `0` and `1`.
    pub(crate) async fn with(streams: &[&str]) -> Self {
        let [store, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let site = Self { store, backup };
        let (_server, client) = site.serve();
        client
            .create_basin(json!({"create_stream_on_append": true}))
            .await;
        for stream in streams {
            client.append_bodies(stream, &["0", "1"]).await;
        }
        site
    }

    pub(crate) fn serve(&self) -> (Server, Client) {
        let variables = crate::variables([
            ("LEAT_ROOT_TOKEN", ROOT),
            ("LEAT_WEBHOOK_HOSTS", "127.0.0.1"),
        ]);
        let server = ServerOptions::on_folder(self.store.path())
            .variables(&variables)
            .start();
        let client = Client::on(&server, "demo-basin").with_token(ROOT);
        (server, client)
    }

    pub(crate) async fn append(&self, stream: &str, body: &str) {
        let (_server, client) = self.serve();
        client.append_bodies(stream, &[body]).await;
    }

    pub(crate) async fn read(&self, stream: &str) -> Vec<String> {
        let (_server, client) = self.serve();
        client.read_all(stream).await
    }

    pub(crate) async fn delete(&self, path: &str) {
        let (_server, client) = self.serve();
        client.delete(path).send().await.is(202);
    }

    /// Runs a command, which must end with this exit code, and returns what it has printed.
    #[track_caller]
    pub(crate) fn run(&self, args: &[&str], code: i32) -> String {
        let output = leat(self.store.path(), args);
        assert_eq!(
            output.status.code(),
            Some(code),
            "{args:?}: {}",
            text(&output)
        );
        text(&output)
    }

    #[track_caller]
    pub(crate) fn save(&self, code: i32) {
        self.run(
            &["backup", "--to", self.backup.path().to_str().unwrap()],
            code,
        );
    }

    #[track_caller]
    pub(crate) fn repair(&self, args: &[&str], code: i32) -> String {
        let from = self.backup.path().to_str().unwrap();
        self.run(&[&["repair", "--yes", "--from", from], args].concat(), code)
    }

    pub(crate) fn manifest_of(&self, stream: &str) -> PathBuf {
        let is_its = |path: &PathBuf| {
            let content = std::fs::read(path).unwrap().split_off(FILE_VERSION_BYTES);
            let manifest = Manifest::decode_any(&content.into());
            let identity = manifest.ok().and_then(|manifest| manifest.identity);
            identity.is_some_and(|identity| identity.name.as_str() == stream)
        };
        let mut manifests = files(self.store.path(), "manifest").into_iter();
        manifests.find(is_its).expect("a manifest")
    }

    pub(crate) fn lose_manifest(&self, stream: &str) {
        std::fs::remove_file(self.manifest_of(stream)).unwrap();
    }

    pub(crate) fn lose(&self, folder: &str) {
        std::fs::remove_dir_all(self.store.path().join(folder)).unwrap();
    }
}

/// Runs each restore that a repair has advised, as it is printed.
#[track_caller]
pub(crate) fn follow_advice(said: &str) {
    let commands = said
        .lines()
        .filter_map(|line| line.strip_prefix("    leat "));
    let commands: Vec<_> = commands.collect();
    assert!(!commands.is_empty(), "{said}");
    for command in commands {
        let words = command.split(' ').map(|word| word.trim_matches('\''));
        let output = crate::leat(&words.chain(["--yes"]).collect::<Vec<_>>(), &[]);
        assert!(output.status.success(), "{command}: {}", text(&output));
    }
}
