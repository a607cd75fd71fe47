//! The templates for AWS agree with each other, and with the objects of a store.

use std::collections::BTreeSet;

use crate::support::bucket_policy::protects;

const FUNCTIONS: &str = include_str!("../../template.yaml");
const SERVERS: &str = include_str!("../../infra/server.yaml");

/// The words of a template that begin with one of these prefixes.
fn words<'a>(template: &'a str, prefixes: &[&str]) -> BTreeSet<&'a str> {
    let lines = template
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let words = lines
        .flat_map(|line| line.split([' ', ',', '[', ']']))
        .map(|word| word.trim_end_matches(':'));
    words
        .filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)))
        .collect()
}

#[test]
fn the_servers_have_every_variable_and_permission_that_is_not_only_for_functions() {
    let prefixes = ["LEAT_", "s3:", "s3express:", "sqs:", "secretsmanager:"];
    let of_servers = words(SERVERS, &prefixes);
    let mut missing = words(FUNCTIONS, &prefixes);
    missing.retain(|word| !of_servers.contains(word) && !word.starts_with("s3://"));
    let only_for_functions = [
        "LEAT_BACKUP",
        "LEAT_BACKUP_INTERVAL_HOURS",
        "LEAT_BACKUP_KEEP_DAYS",
        "LEAT_DELIVERY_QUEUE",
        "LEAT_RESPONSES",
        "LEAT_ROLE",
        "s3:GetBucketDefaultStorageClass",
        "s3:GetIntelligentTieringConfiguration",
        "s3:GetLifecycleConfiguration",
        "s3:ObjectCreated:*",
        "sqs:DeleteMessage",
        "sqs:GetQueueAttributes",
        "sqs:ReceiveMessage",
    ];
    assert_eq!(missing, only_for_functions.into());
}

#[test]
fn the_bucket_policy_protects_every_object_that_is_written_only_once_or_by_compare_and_swap() {
    let mut checked = Vec::new();
    for row in include_str!("../../docs/design/objects.md").lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let [_, _object, keys, _content, written, _] = cells[..] else {
            continue;
        };
        let Some(key) = keys.split('`').nth(1) else {
            continue;
        };
        // A bucket policy does not apply to the express store.
        if (written.contains("compare-and-swap") || written.contains("once"))
            && !key.starts_with("express/")
        {
            assert!(protects(key), "{key}");
            checked.push(key);
        }
    }
    assert!(
        checked.iter().any(|key| key.starts_with("meta/erasures/")),
        "{checked:?}"
    );
}

#[test]
fn a_line_at_the_end_of_the_settings_of_sam_applies_to_deployments() {
    for settings in [
        include_str!("../../samconfig.toml"),
        include_str!("../../infra/assemble.py"),
        include_str!("../../examples/orders/samconfig.toml"),
        include_str!("../../examples/shop/samconfig.toml"),
        include_str!("../../examples/shop-python/samconfig.toml"),
        include_str!("../../examples/shop-rust/samconfig.toml"),
    ] {
        let last = settings.lines().rfind(|line| line.starts_with("[default."));
        assert_eq!(last, Some("[default.deploy.parameters]"));
    }
}
