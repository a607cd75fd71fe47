//! `leat repair --from` ends with a comparison of the store with its backup.

use std::path::PathBuf;

use serde_json::json;

use crate::repair_site::{FILE_VERSION_BYTES, Site, follow_advice};
use crate::sweep_and_inspect::files;

const LACKS: &str = "the store lacks records that the backup has";

#[tokio::test]
async fn a_lost_stream_whose_name_is_taken_is_named_with_a_command_that_brings_it_back() {
    // A backup after the loss has the new stream, and keeps the generation with the lost one.
    for is_saved_after_loss in [false, true] {
        let site = Site::with(&["active", "other"]).await;
        site.save(0);
        site.lose_manifest("active");
        site.append("active", "later").await;
        if is_saved_after_loss {
            site.save(1);
        }
        let said = site.repair(&[], 1);
        assert!(said.contains("stream active: it was lost"), "{said}");
        assert!(
            said.contains(LACKS) && !said.contains("no problems"),
            "{said}"
        );
        assert!(site.repair(&["--dry-run"], 1).contains(LACKS));
        assert!(site.repair(&["demo-basin"], 1).contains(LACKS));
        site.repair(&["demo-basin", "other"], 0);
        assert_eq!(site.read("active").await, ["later"]);

        site.delete("/streams/active").await;
        follow_advice(&said);
        assert_eq!(site.read("active").await, ["0", "1"]);
        assert!(site.repair(&[], 0).contains("found no problems"));
    }
}

#[tokio::test]
async fn a_stream_that_has_lost_its_end_without_a_trace_is_named_after_its_states_are_dropped() {
    for is_continued in [false, true] {
        let site = Site::with(&["log"]).await;
        {
            let (_server, client) = site.serve();
            client.put("/streams/log/index").send().await.is(200);
        }
        let manifest = site.manifest_of("log");
        let earlier = std::fs::read(&manifest).unwrap();
        site.append("log", "2").await;
        site.save(0);
        std::fs::write(&manifest, earlier).unwrap();
        if is_continued {
            site.append("log", "another").await;
        }
        let said = site.repair(&[], 1);
        assert!(
            said.contains("stream log: saved record 2 is the first"),
            "{said}"
        );
        assert!(
            said.contains("Dropped the saved states of 1 stream"),
            "{said}"
        );
        assert!(!site.repair(&["--new-history"], 0).contains("saved record"));

        site.delete("/streams/log").await;
        follow_advice(&said);
        assert_eq!(site.read("log").await, ["0", "1", "2"]);
        site.repair(&[], 0);
    }
}

#[tokio::test]
async fn streams_and_basins_that_are_gone_without_a_trace_are_named_with_their_restore() {
    let of_streams = ["manifest", "catalog"];
    for (folders, scope) in [
        (&of_streams[..], &[][..]),
        (&of_streams, &["demo-basin", "orders"]),
        (&["manifest", "catalog", "basins"], &[]),
        (&["manifest", "catalog", "basins"], &["demo-basin"]),
    ] {
        let site = Site::with(&["orders"]).await;
        site.save(0);
        folders.iter().for_each(|folder| site.lose(folder));
        let said = site.repair(scope, 1);
        assert!(said.contains("stream orders: it is gone"), "{said}");
        follow_advice(&said);
        assert_eq!(site.read("orders").await, ["0", "1"]);
        site.repair(&[], 0);
    }
}

#[tokio::test]
async fn deletions_trims_and_erasures_since_the_backup_are_no_loss() {
    let site = Site::with(&["deleted", "again", "trimmed", "erased", "orders"]).await;
    add_tokens_and_subscriptions(&site).await;
    site.save(0);
    site.delete("/streams/orders").await;
    site.delete("/streams/deleted").await;
    site.delete("/streams/again").await;
    {
        let (_server, client) = site.serve();
        client.append_bodies("again", &["new"]).await;
        let trim = json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{2}"});
        client
            .append("trimmed", json!({"records": [trim]}))
            .await
            .is(200);
        let erasure = client.post("/streams/erased/erase");
        erasure
            .json(&json!({"positions": [1]}))
            .send()
            .await
            .is(200);
    }
    assert!(site.repair(&[], 0).contains("found no problems"));
    site.run(&["sweep"], 0);
    site.repair(&[], 0);
    site.delete("/basins/demo-basin").await;
    site.repair(&[], 0);
    site.run(&["sweep"], 0);
    site.repair(&[], 0);
}

#[tokio::test]
async fn placeholders_guesses_and_renamed_streams_do_not_change_the_exit_code() {
    let large = "x".repeat(40_000);
    let site = Site::with(&["guessed", "renamed"]).await;
    site.append("renamed", &large).await;
    site.save(0);
    site.append("guessed", &large).await;
    site.lose_manifest("guessed");
    site.lose_manifest("renamed");
    site.append("renamed", "later").await;
    let said = site.repair(&[], 0);
    assert!(
        said.contains("a guess") && said.contains("the stream lost-"),
        "{said}"
    );
    site.repair(&[], 0);

    let site = Site::with(&[]).await;
    site.append("hole", &large).await;
    site.save(0);
    site.lose("data");
    for object in files(site.backup.path(), "objects") {
        if std::fs::metadata(&object).unwrap().len() >= 40_000 {
            std::fs::remove_file(object).unwrap();
        }
    }
    assert!(site.repair(&[], 0).contains("Known to be lost: 1 record."));
}

#[tokio::test]
async fn the_repair_of_one_stream_includes_the_name_to_which_it_moves_records() {
    let site = Site::with(&["log"]).await;
    site.append("log", &"x".repeat(40_000)).await;
    site.append("log", "3").await;
    site.save(0);
    site.lose_manifest("log");
    site.append("log", "later").await;
    let said = site.repair(&["demo-basin", "log"], 0);
    let (_, rest) = said.split_once("to the stream ").expect(&said);
    let moved = site.read(rest.lines().next().unwrap()).await;
    assert_eq!((moved.len(), &*moved[3]), (4, "3"));
    site.run(&["inspect", "--verify"], 0);
}

#[tokio::test]
async fn a_comparison_that_is_not_complete_says_so() {
    let site = Site::with(&["orders"]).await;
    site.save(0);
    site.append("orders", "2").await;
    site.save(0);
    let mut generations = files(site.backup.path(), "generations");
    generations.sort();
    for note in ["a part of the backup is damaged", "no complete generation"] {
        assert!(!site.repair(&[], 0).contains(note));
        std::fs::write(generations.pop().unwrap(), "something else").unwrap();
        let said = site.repair(&[], 0);
        assert!(said.contains(note), "{said}");
    }
}

#[tokio::test]
async fn a_store_that_has_lost_its_id_still_gets_its_backup() {
    for folders in [
        &["basins"][..],
        &["catalog"],
        &["basins", "basin-catalog", "catalog"],
    ] {
        let site = Site::with(&["orders"]).await;
        site.append("orders", &"x".repeat(40_000)).await;
        site.save(0);
        std::fs::remove_file(site.store.path().join("meta/store")).unwrap();
        folders.iter().for_each(|folder| site.lose(folder));
        site.lose("data");
        drop(site.serve());
        site.repair(&[], 0);
        assert_eq!(site.read("orders").await[..2], ["0", "1"]);
    }
}

#[tokio::test]
async fn a_restored_store_does_not_get_the_backup_of_its_original() {
    let mut site = Site::with(&["orders"]).await;
    site.save(0);
    site.store = tempfile::tempdir().unwrap();
    let from = site.backup.path().to_str().unwrap();
    site.run(&["restore", "--from", from, "--yes"], 0);
    assert!(site.repair(&[], 1).contains("the store with the id"));
}

/// Adds the tokens `web` and `revoked`, and the subscriptions `mailer` and `deleted`.
async fn add_tokens_and_subscriptions(site: &Site) {
    let (server, client) = site.serve();
    client.put("/streams/orders/index").send().await.is(200);
    for id in ["web", "revoked"] {
        let token = json!({"id": id, "scope": {"ops": ["check-tail"]}});
        client
            .post("/access-tokens")
            .json(&token)
            .send()
            .await
            .is(201);
    }
    let settings = json!({"url": server.url, "stream": "orders", "query": [{"types": ["none"]}]});
    for name in ["mailer", "deleted"] {
        let path = format!("/basins/demo-basin/subscriptions/{name}");
        client.put(&path).json(&settings).send().await.is(201);
    }
}

#[tokio::test]
async fn missing_tokens_and_subscriptions_get_a_note() {
    let site = Site::with(&["orders"]).await;
    add_tokens_and_subscriptions(&site).await;
    site.save(0);
    assert!(!site.repair(&[], 0).contains("note:"));
    let mailer = {
        let (_server, client) = site.serve();
        let deletion = client.delete("/basins/demo-basin/subscriptions/deleted");
        deletion.send().await.is(204);
        let is_mailer = |path: &PathBuf| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains("mailer")
        };
        let documents = files(site.store.path(), "subscriptions/documents");
        documents.into_iter().find(is_mailer).unwrap()
    };
    std::fs::remove_file(mailer).unwrap();
    site.lose("tokens");
    let said = site.repair(&[], 0);
    for part in [
        "issue them again, unless they were revoked",
        "token `web`",
        "token `revoked`",
        "subscription `mailer`",
    ] {
        assert!(said.contains(part), "{said}");
    }
    assert!(!said.contains("`deleted`"), "{said}");
}

#[tokio::test]
async fn a_damaged_subscription_fails_the_command_but_not_the_dropping_of_states() {
    let site = Site::with(&["orders"]).await;
    add_tokens_and_subscriptions(&site).await;
    site.save(0);
    for document in files(site.store.path(), "subscriptions/documents") {
        std::fs::write(document, [b'x'; 2 * FILE_VERSION_BYTES]).unwrap();
    }
    assert!(
        site.run(&["inspect", "--verify"], 1)
            .contains("`mailer` is damaged")
    );
    let said = site.repair(&[], 1);
    assert!(said.contains("`mailer` is damaged"), "{said}");
    assert!(
        said.contains("Dropped the saved states of 1 stream"),
        "{said}"
    );
    assert!(
        site.repair(&["--new-history"], 1)
            .contains("Began another history")
    );
    for name in ["mailer", "deleted"] {
        let (_server, client) = site.serve();
        let path = format!("/basins/demo-basin/subscriptions/{name}");
        client.delete(&path).send().await.is(204);
    }
    site.repair(&[], 0);
}

#[tokio::test]
async fn a_plan_warns_of_the_backup_of_a_copy() {
    let original = Site::with(&["orders"]).await;
    original.save(0);
    original.lose("catalog");
    let copy = Site {
        store: tempfile::tempdir().unwrap(),
        backup: original.backup,
    };
    for file in files(original.store.path(), "") {
        let path = copy
            .store
            .path()
            .join(file.strip_prefix(original.store.path()).unwrap());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::copy(file, path).unwrap();
    }
    assert!(copy.repair(&[], 0).contains("which has the same id"));
}

#[tokio::test]
async fn a_trim_in_a_rebuilt_manifest_gets_a_note_and_hides_no_later_loss() {
    let site = Site::with(&["log"]).await;
    site.append("log", &"x".repeat(40_000)).await;
    site.save(0);
    site.lose_manifest("log");
    site.repair(&[], 0);
    {
        let (_server, client) = site.serve();
        let trim = json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{2}"});
        client
            .append("log", json!({"records": [trim]}))
            .await
            .is(200);
    }
    let manifest = site.manifest_of("log");
    let earlier = std::fs::read(&manifest).unwrap();
    site.append("log", "newer").await;
    site.save(1);
    let said = site.repair(&[], 0);
    for part in [
        "trimmed or lost",
        "records 0 to 1, in generation 2",
        "--accept-losses",
    ] {
        assert!(said.contains(part), "{said}");
    }
    assert!(
        !said.contains("restore") && !said.contains("delete"),
        "{said}"
    );

    std::fs::write(&manifest, earlier).unwrap();
    let said = site.repair(&[], 1);
    assert!(said.contains("saved record 4 is the first"), "{said}");
}

#[tokio::test]
async fn a_backup_keeps_and_reports_a_lost_subscription_until_it_is_back_or_given_up() {
    let site = Site::with(&["orders"]).await;
    add_tokens_and_subscriptions(&site).await;
    site.save(0);
    site.lose("subscriptions/entries");
    site.save(1);
    let said = site.run(&["repair"], 0);
    assert!(said.contains("`mailer` is not listed"), "{said}");
    {
        let (_server, client) = site.serve();
        let deletion = client.delete("/basins/demo-basin/subscriptions/deleted");
        deletion.send().await.is(204);
    }
    site.save(0);

    site.lose("subscriptions");
    site.save(1);
    site.save(1);
    let said = site.repair(&[], 0);
    assert!(
        said.contains("`mailer`: it was saved at position 2"),
        "{said}"
    );
    let to = site.backup.path().to_str().unwrap();
    let said = site.run(&["backup", "--to", to, "--accept-losses"], 0);
    assert!(said.contains("mailer"), "{said}");
    site.save(0);
}

#[tokio::test]
async fn only_a_tombstone_that_has_nothing_to_do_with_the_backup_allows_a_whole_restore() {
    for (basin, is_own_store, code) in [
        ("smoke-test", false, 0),
        ("demo-basin", false, 1),
        ("smoke-test", true, 1),
    ] {
        let mut site = Site::with(&["orders"]).await;
        add_tokens_and_subscriptions(&site).await;
        site.save(0);
        if is_own_store {
            for folder in [
                "basins",
                "basin-catalog",
                "catalog",
                "manifest",
                "subscriptions",
                "tokens",
            ] {
                site.lose(folder);
            }
        } else {
            site.store = tempfile::tempdir().unwrap();
        }
        {
            let (_server, client) = site.serve();
            client
                .post("/basins")
                .json(&json!({"basin": basin}))
                .send()
                .await
                .is(201);
        }
        let from = site.backup.path().to_str().unwrap();
        let restore = ["restore", "--from", from, "--yes"];
        site.run(&restore, 1);
        site.delete(&format!("/basins/{basin}")).await;
        site.run(&["sweep"], 0);
        let said = site.run(&restore, code);
        assert_eq!(said.contains("is not empty"), code == 1, "{said}");
        assert_eq!(files(site.store.path(), "tokens").is_empty(), code == 1);
    }
}

#[tokio::test]
async fn the_files_of_a_file_manager_are_no_damage() {
    let site = Site::with(&["orders"]).await;
    add_tokens_and_subscriptions(&site).await;
    site.save(0);
    for root in [site.store.path(), site.backup.path()] {
        for file in files(root, "") {
            for folder in file
                .ancestors()
                .skip(1)
                .take_while(|folder| folder.starts_with(root))
            {
                for name in [
                    ".DS_Store",
                    "._copy",
                    ".nfs0001",
                    "Thumbs.db",
                    "Desktop.ini",
                    "Icon\r",
                    "a (conflicted copy)",
                ] {
                    std::fs::write(folder.join(name), [0; 64]).unwrap();
                }
            }
        }
    }
    site.save(0);
    site.run(&["sweep"], 0);
    assert!(site.repair(&["--dry-run"], 0).contains("found no problems"));
}
