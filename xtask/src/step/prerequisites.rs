//! What the steps of `verify` and `soak` need of the machine, beyond what they install themselves.
//!
//! A check changes nothing and downloads nothing.

use super::tools;
use crate::runner::Prerequisite;
use crate::workspace::Workspace;
use xshell::{Shell, cmd};

pub const LINUX: Prerequisite = Prerequisite {
    name: "Linux",
    remedy: "run these steps in a virtual machine or a container",
    is_met: |_| cfg!(target_os = "linux"),
};

pub const RUSTFMT: Prerequisite = Prerequisite {
    name: "rustfmt",
    remedy: "run `rustup component add rustfmt`",
    is_met: |workspace| succeeds(workspace, "cargo", &["fmt", "--version"]),
};

pub const CLIPPY: Prerequisite = Prerequisite {
    name: "Clippy",
    remedy: "run `rustup component add clippy`",
    is_met: |workspace| succeeds(workspace, "clippy-driver", &["--version"]),
};

pub const SHELL_TOOLS: Prerequisite = Prerequisite {
    name: "bash and the usual Unix commands",
    remedy: "put bash, sh, cp, env, find, grep, nice, sed and tar on the PATH",
    is_met: |_| are_installed(&["bash", "sh", "cp", "env", "find", "grep", "nice", "sed", "tar"]),
};

pub const SCRIPT: Prerequisite = Prerequisite {
    name: "script",
    remedy: "install it (Debian package `bsdutils`)",
    is_met: |_| are_installed(&["script"]),
};

pub const PGREP: Prerequisite = Prerequisite {
    name: "pgrep",
    remedy: "install it (Debian package `procps`)",
    is_met: |_| are_installed(&["pgrep"]),
};

pub const CHECKOUT: Prerequisite = Prerequisite {
    name: "a git checkout",
    remedy: "install git, and use `git clone` instead of a source archive; `git status` must \
             work",
    is_met: |workspace| succeeds(workspace, "git", &["ls-files", "--error-unmatch", "Cargo.toml"]),
};

pub const PYTHON: Prerequisite = Prerequisite {
    name: "Python 3.11 or later with venv",
    remedy: "install it as `python3` (Debian package `python3-venv`)",
    is_met: |workspace| {
        let check = "import ensurepip, sys, venv; assert sys.version_info >= (3, 11)";
        succeeds(workspace, "python3", &["-c", check])
    },
};

pub const RECENT_PYTHON: Prerequisite = Prerequisite {
    name: "Python 3.12 or later, for Django 6",
    remedy: "install it as `python3.12` or later, or install micromamba",
    is_met: |workspace| {
        tools::installed_recent_python(workspace).is_some() || are_installed(&["micromamba"])
    },
};

pub const NODE: Prerequisite = Prerequisite {
    name: "Node.js 26 or later with npm",
    remedy: "put node and npm on the PATH, or install micromamba",
    is_met: |workspace| {
        tools::installed_node(workspace).is_some() || are_installed(&["micromamba"])
    },
};

pub const CURL: Prerequisite = Prerequisite {
    name: "curl",
    remedy: "install it (Debian package `curl`)",
    is_met: |_| are_installed(&["curl"]),
};

pub const NAMESPACES: Prerequisite = Prerequisite {
    name: "user namespaces",
    remedy: "install util-linux, and allow `unshare --user --map-root-user --mount --net`; Ubuntu \
             needs `sysctl kernel.apparmor_restrict_unprivileged_userns=0`, and Docker \
             `--privileged`",
    is_met: |workspace| {
        succeeds(workspace, "unshare", &["--user", "--map-root-user", "--mount", "--net", "true"])
    },
};

pub const CHROMIUM: Prerequisite = Prerequisite {
    name: "Chromium",
    remedy: "install it (Debian package `chromium`), or set DANUBE_CHROMIUM",
    is_met: |workspace| tools::installed_chromium().is_some() || can_install(workspace),
};

pub const SYSTEMD: Prerequisite = Prerequisite {
    name: "systemd-analyze",
    remedy: "install it (Debian package `systemd`)",
    is_met: |workspace| are_installed(&["systemd-analyze"]) || can_install(workspace),
};

pub const MOSQUITTO: Prerequisite = Prerequisite {
    name: "mosquitto_pub",
    remedy: "install it (Debian package `mosquitto-clients`)",
    is_met: |workspace| are_installed(&["mosquitto_pub"]) || can_install(workspace),
};

pub const POSTGRES: Prerequisite = Prerequisite {
    name: "PostgreSQL",
    remedy: "put initdb, postgres and psql on the PATH; on Debian, `apt-get update` is enough",
    is_met: |workspace| {
        tools::installed_postgres().is_some() || can_unpack(workspace, "postgresql")
    },
};

pub const PGBOUNCER: Prerequisite = Prerequisite {
    name: "PgBouncer",
    remedy: "put pgbouncer on the PATH; on Debian, `apt-get update` is enough",
    is_met: |workspace| are_installed(&["pgbouncer"]) || can_unpack(workspace, "pgbouncer"),
};

pub const NGINX: Prerequisite = Prerequisite {
    name: "nginx",
    remedy: "put nginx on the PATH; on Debian, `apt-get update` is enough",
    is_met: |workspace| are_installed(&["nginx"]) || can_unpack(workspace, "nginx"),
};

pub const PROMETHEUS: Prerequisite = Prerequisite {
    name: "Prometheus",
    remedy: "put prometheus and promtool on the PATH; on Debian, `apt-get update` is enough",
    is_met: |workspace| {
        tools::find_on_path(&["prometheus", "promtool"]).is_some()
            || can_unpack(workspace, "prometheus")
    },
};

pub const CXX: Prerequisite = Prerequisite {
    name: "a C++ compiler, for libFuzzer",
    remedy: "install it (Debian package `g++`), or set CXX",
    is_met: |workspace| {
        let compiler = std::env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
        succeeds(workspace, &compiler, &["--version"])
    },
};

fn are_installed(programs: &[&str]) -> bool {
    programs.iter().all(|program| tools::find_on_path(&[program]).is_some())
}

/// Returns whether a step can install Debian's packages, which needs root.
fn can_install(workspace: &Workspace) -> bool {
    let user = |shell: Shell| cmd!(shell, "id -u").quiet().ignore_stderr().read().ok();
    are_installed(&["apt-get"]) && workspace.shell().ok().and_then(user).is_some_and(|id| id == "0")
}

/// Returns whether a step can unpack Debian's `package`. Only root can fetch missing package lists.
fn can_unpack(workspace: &Workspace, package: &str) -> bool {
    can_install(workspace) || succeeds(workspace, "apt-get", &["download", "--print-uris", package])
}

fn succeeds(workspace: &Workspace, program: &str, arguments: &[&str]) -> bool {
    workspace.shell().is_ok_and(|shell| {
        shell.cmd(program).args(arguments).quiet().ignore_stdout().ignore_stderr().run().is_ok()
    })
}
