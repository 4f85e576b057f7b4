//! Checks each crate's dependencies against the table of allowed dependencies, which enforces
//! the layering that ARCHITECTURE.md describes.

use super::{Finding, Repository};

/// The dependencies that one crate may have.
struct Allowed {
    name: &'static str,
    /// The workspace crates that it may depend on, in tests too.
    internal: &'static [&'static str],
    /// The third-party crates that it may depend on outside tests. `None` allows all.
    external: Option<&'static [&'static str]>,
}

const ALLOWED: &[Allowed] = &[
    Allowed { name: "danube-core", internal: &[], external: Some(&["branches", "serde", "shlex"]) },
    Allowed {
        name: "danube-catalog",
        internal: &["danube-core"],
        external: Some(&[
            "base64",
            "croner",
            "lz4_flex",
            "jiff",
            "rpds",
            "saphyr-parser",
            "serde",
            "serde_json",
            "thiserror",
        ]),
    },
    Allowed {
        name: "danube-schema",
        internal: &["danube-core"],
        external: Some(&[
            "fancy-regex",
            "jiff",
            "jsonschema",
            "miniz_oxide",
            "num-bigint",
            "prost",
            "prost-reflect",
            "prost-types",
            "protox",
            "regex",
            "regex-syntax",
            "serde",
            "serde_json",
            "sha2",
            "thiserror",
        ]),
    },
    Allowed {
        name: "danube-protocol",
        internal: &["danube-catalog", "danube-core"],
        external: Some(&[]),
    },
    Allowed { name: "danube-keys", internal: &["danube-catalog", "danube-core"], external: None },
    Allowed { name: "danube-wire", internal: &["danube-core"], external: None },
    Allowed { name: "danube-store", internal: &["danube-core"], external: None },
    Allowed { name: "danube-tier", internal: &["danube-core", "danube-store"], external: None },
    Allowed {
        name: "danube-meta",
        internal: &["danube-catalog", "danube-core", "danube-wire"],
        external: None,
    },
    Allowed {
        name: "danube-replica",
        internal: &[
            "danube-catalog",
            "danube-core",
            "danube-meta",
            "danube-protocol",
            "danube-store",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-telemetry",
        internal: &["danube-core", "danube-meta", "danube-store", "danube-wire"],
        external: None,
    },
    Allowed {
        name: "danube-broker-node",
        internal: &[
            "danube-broker-telemetry",
            "danube-catalog",
            "danube-core",
            "danube-meta",
            "danube-protocol",
            "danube-replica",
            "danube-store",
            "danube-tier",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-access",
        internal: &[
            "danube-broker-node",
            "danube-broker-telemetry",
            "danube-catalog",
            "danube-core",
            "danube-keys",
            "danube-store",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-registry",
        internal: &[
            "danube-broker-access",
            "danube-broker-node",
            "danube-broker-telemetry",
            "danube-catalog",
            "danube-core",
            "danube-keys",
            "danube-schema",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-topics",
        internal: &[
            "danube-meta",
            "danube-broker-access",
            "danube-broker-node",
            "danube-broker-registry",
            "danube-broker-telemetry",
            "danube-catalog",
            "danube-core",
            "danube-keys",
            "danube-store",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-cluster",
        internal: &[
            "danube-broker-access",
            "danube-broker-node",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-keys",
            "danube-meta",
            "danube-protocol",
            "danube-replica",
            "danube-store",
            "danube-tier",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-api",
        internal: &[
            "danube-broker-access",
            "danube-broker-cluster",
            "danube-broker-node",
            "danube-broker-registry",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-keys",
            "danube-store",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker-admin",
        internal: &[
            "danube-broker-access",
            "danube-broker-api",
            "danube-broker-cluster",
            "danube-broker-node",
            "danube-broker-registry",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-meta",
            "danube-store",
            "danube-tier",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-mqtt",
        internal: &[
            "danube-broker-access",
            "danube-broker-api",
            "danube-broker-node",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-edge",
        internal: &[
            "danube-broker-node",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-schema",
            "danube-store",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-web",
        internal: &[
            "danube-broker-access",
            "danube-broker-admin",
            "danube-broker-api",
            "danube-broker-node",
            "danube-broker-registry",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-broker",
        internal: &[
            "danube-broker-access",
            "danube-broker-admin",
            "danube-broker-api",
            "danube-broker-cluster",
            "danube-broker-node",
            "danube-broker-registry",
            "danube-broker-telemetry",
            "danube-broker-topics",
            "danube-catalog",
            "danube-core",
            "danube-edge",
            "danube-keys",
            "danube-meta",
            "danube-mqtt",
            "danube-protocol",
            "danube-replica",
            "danube-schema",
            "danube-store",
            "danube-tier",
            "danube-web",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube-ops",
        internal: &["danube-catalog", "danube-core", "danube-keys", "danube-schema", "danube-wire"],
        external: None,
    },
    Allowed { name: "danube-console", internal: &["danube-ops"], external: None },
    Allowed {
        name: "danube-sdk",
        internal: &["danube-core", "danube-schema", "danube-wire"],
        external: None,
    },
    Allowed {
        name: "danube-commands",
        internal: &[
            "danube-broker",
            "danube-catalog",
            "danube-console",
            "danube-core",
            "danube-keys",
            "danube-ops",
            "danube-sdk",
            "danube-store",
            "danube-tier",
            "danube-wire",
        ],
        external: None,
    },
    Allowed {
        name: "danube",
        internal: &[
            "danube-commands",
            "danube-catalog",
            "danube-core",
            "danube-schema",
            "danube-wire",
            "danube-store",
            "danube-meta",
            "danube-keys",
            "danube-broker",
            // Only the tests depend on this crate, to enable its fault injection points.
            "danube-broker-node",
            "danube-ops",
            "danube-console",
            "danube-sdk",
            "danube-tier",
        ],
        external: None,
    },
    Allowed {
        name: "danube-sim",
        internal: &["danube-catalog", "danube-core", "danube-protocol"],
        external: Some(&[]),
    },
    Allowed { name: "test-limit", internal: &[], external: None },
    Allowed { name: "workspace-hack", internal: &[], external: None },
    Allowed { name: "xtask", internal: &[], external: None },
];

/// Third-party crates that only the listed crates may depend on, so that they stay replaceable.
const CONFINED: &[(&str, &[&str])] =
    &[("openraft", &["danube-meta", "danube-replica"]), ("redb", &["danube-meta"])];

/// Third-party crates that a workspace crate must not depend on, even in tests. The core and the
/// log work without an async runtime, and gRPC status codes belong to the API layer.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("danube-core", &["tokio", "tonic"]),
    ("danube-store", &["tokio", "tonic"]),
    ("danube-meta", &["tonic"]),
    ("danube-replica", &["tonic"]),
];

const ADD_CRATE: &str = "add it to xtask/src/checks/dependencies.rs and to ARCHITECTURE.md";
const MOVE_CODE: &str = "move the code to a crate that may have this dependency; if the design \
                         has changed, update xtask/src/checks/dependencies.rs and docs/design";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    for package in &repo.packages {
        let Some(allowed) = ALLOWED.iter().find(|allowed| allowed.name == package.name) else {
            let problem = format!("crate `{}` has no row in the dependency table", package.name);
            found.push(Finding::new(&package.manifest, problem, ADD_CRATE));
            continue;
        };
        for dependency in &package.dependencies {
            let name = dependency.name.as_str();
            let (is_allowed, kind) = if repo.packages.iter().any(|other| other.name == name) {
                let supports_tests = name == "test-limit" || unifies_features(allowed, name);
                (allowed.internal.contains(&name) || (dependency.is_dev && supports_tests), "")
            } else {
                let is_listed = allowed.external.is_none_or(|external| external.contains(&name));
                let is_allowed = (is_listed || dependency.is_dev) && !is_forbidden(allowed, name);
                (is_allowed, "the third-party crate ")
            };
            if !is_allowed {
                let problem = format!("`{}` may not depend on {kind}`{name}`", package.name);
                found.push(Finding::new(&package.manifest, problem, MOVE_CODE));
            }
        }
    }
    found
}

/// Returns whether a dev-dependency only gives `cargo test -p` the features of the workspace. Every
/// crate that builds `danube-broker-node` enables its feature `fault-points` in that way.
fn unifies_features(package: &Allowed, dependency: &str) -> bool {
    match dependency {
        "workspace-hack" => true,
        "danube-broker-node" => {
            package.name == dependency || package.internal.contains(&"danube-broker")
        }
        _ => false,
    }
}

/// Applies [`CONFINED`] and [`FORBIDDEN`]. A name such as `tokio` also covers `tokio-util`.
fn is_forbidden(package: &Allowed, dependency: &str) -> bool {
    let family = dependency.split('-').next().unwrap_or(dependency);
    CONFINED.iter().any(|(name, users)| *name == family && !users.contains(&package.name))
        || FORBIDDEN.iter().any(|(name, banned)| *name == package.name && banned.contains(&family))
}

#[cfg(test)]
mod tests {
    use super::super::repository::{Dependency, Package};
    use super::*;

    fn repo(crates: &[(&str, &[&str])]) -> Repository {
        let package = |(name, to): &(&str, &[&str])| Package {
            name: (*name).to_string(),
            dependencies: to
                .iter()
                .map(|name| Dependency { name: (*name).to_string(), ..Dependency::default() })
                .collect(),
            ..Package::default()
        };
        Repository { packages: crates.iter().map(package).collect(), ..Repository::default() }
    }

    #[test]
    fn listed_dependencies_pass() {
        let repo = repo(&[
            ("danube-core", &["serde"]),
            ("danube-store", &["danube-core", "bytes"]),
            ("danube", &["danube-store", "danube-core"]),
        ]);
        assert_eq!(check(&repo), []);
    }

    #[test]
    fn unlisted_dependencies_and_unknown_crates_are_reported() {
        let repo = repo(&[
            ("danube-core", &["danube-store", "tokio"]),
            ("danube-store", &[]),
            ("danube-extra", &[]),
        ]);
        let found = check(&repo);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].problem.contains("may not depend on `danube-store`"));
        assert!(found[1].problem.contains("third-party crate `tokio`"));
        assert!(found[2].problem.contains("`danube-extra` has no row"));
    }

    #[test]
    fn confined_libraries_are_reported_outside_their_crates() {
        let mut repo = repo(&[
            ("danube-meta", &["openraft", "redb", "tokio"]),
            ("danube-broker", &["openraft", "redb", "tokio", "tonic"]),
            ("danube-store", &["tokio-util", "tonic"]),
        ]);
        repo.packages[2].dependencies[0].is_dev = true;
        let problems: Vec<String> = check(&repo).into_iter().map(|found| found.problem).collect();
        assert_eq!(
            problems,
            [
                "`danube-broker` may not depend on the third-party crate `openraft`",
                "`danube-broker` may not depend on the third-party crate `redb`",
                "`danube-store` may not depend on the third-party crate `tokio-util`",
                "`danube-store` may not depend on the third-party crate `tonic`",
            ]
        );
    }
}
