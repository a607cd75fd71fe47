//! The template for AWS keeps the names of each release. `tests/conformance/python/deployment.py` also updates a stack.
//!
//! CloudFormation identifies a resource by its name, so a stack would get an empty bucket if that name changed. Only the
//! template of the last release is kept. It has passed this test, so it has the names of all releases before it.

use std::{collections::BTreeSet, fs, path::Path};

/// The names of the parameters, resources and outputs of a template, each after its section.
fn names(path: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(path).unwrap();
    let mut names = BTreeSet::new();
    let mut section = "";
    for line in text
        .lines()
        .filter(|line| line.ends_with(':') && !line.contains('#'))
    {
        match line.strip_prefix("  ") {
            None => section = line,
            Some(name)
                if !name.starts_with(' ')
                    && ["Parameters:", "Resources:", "Outputs:"].contains(&section) =>
            {
                names.insert(format!("{section} {name}"));
            }
            Some(_) => {}
        }
    }
    names
}

#[test]
fn the_parameters_resources_and_outputs_of_each_release_remain() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let current = names(&root.join("template.yaml"));
    for file in fs::read_dir(root.join("tests/compatibility/templates")).unwrap() {
        let path = file.unwrap().path();
        let released = names(&path);
        assert!(released.contains("Resources: Bucket:"), "{released:?}");
        let missing: Vec<_> = released.difference(&current).collect();
        assert!(missing.is_empty(), "{}: {missing:?}", path.display());
    }
}
