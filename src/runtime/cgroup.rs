//! Finds the memory limit that the control groups (cgroups) of Linux set for this process.
//!
//! A container sees its own group as the top one. A service of systemd lies deeper in the tree, and the limits of all
//! groups above it, such as its slice, apply too.

use std::{fs, path::Path};

/// The lowest limit in bytes; `None` if there is none.
pub(super) fn memory_limit() -> Option<usize> {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    lowest_limit(Path::new("/sys/fs/cgroup"), &memberships)
}

fn lowest_limit(mount: &Path, memberships: &str) -> Option<usize> {
    // Version 2 has one tree without a name. Version 1 has a tree for each controller.
    let limits = [
        ("", "memory.max"),
        ("", "memory.high"),
        ("memory", "memory.limit_in_bytes"),
    ];
    let files = limits.into_iter().flat_map(|(controller, file)| {
        let own = Path::new(own_group(memberships, controller).unwrap_or_default());
        own.ancestors()
            .map(move |group| mount.join(controller).join(group).join(file))
    });
    // A group without a limit has the text `max`.
    files
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

/// The relative path of this process's group in the tree of a controller. Each membership is `ID:CONTROLLERS:/PATH`.
fn own_group<'a>(memberships: &'a str, controller: &str) -> Option<&'a str> {
    memberships.lines().find_map(|line| {
        let (_id, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(":/")?;
        controllers
            .split(',')
            .any(|name| name == controller)
            .then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(memberships: &str, files: &[(&str, &str)]) -> Option<usize> {
        let mount = tempfile::tempdir().unwrap();
        for (file, value) in files {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        }
        lowest_limit(mount.path(), memberships)
    }

    #[test]
    fn a_service_has_the_lowest_limit_of_its_group_and_those_above_it() {
        let files = [
            ("apps/memory.max", "500"),
            ("apps/small/memory.max", "200"),
            ("apps/unlimited/memory.max", "max"),
            ("apps/throttled/memory.high", "300"),
            ("memory/apps/old/memory.limit_in_bytes", "100"),
        ];
        for (memberships, expected) in [
            ("0::/apps/small\n", Some(200)),
            ("0::/apps/unlimited\n", Some(500)),
            ("0::/apps/throttled\n", Some(300)),
            ("5:cpu,cpuacct:/\n4:memory:/apps/old\n0::/\n", Some(100)),
            ("0::/other\n", None),
        ] {
            assert_eq!(limit(memberships, &files), expected, "{memberships}");
        }
    }

    #[test]
    fn a_container_has_the_limit_of_the_top_group_whatever_its_path_on_the_host() {
        for file in ["memory.max", "memory/memory.limit_in_bytes"] {
            for memberships in ["", "0::/\n", "4:memory:/docker/1f\n0::/docker/1f\n"] {
                assert_eq!(limit(memberships, &[(file, "64")]), Some(64));
            }
        }
    }
}
