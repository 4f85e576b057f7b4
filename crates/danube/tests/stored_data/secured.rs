//! Tests that the security data of an earlier release is preserved: the CA, token secret, roles,
//! role bindings, token revocations and audit log.

use crate::archive::{Archive, ctl};
use std::fs;

#[test]
fn the_data_of_5f07a24_opens() {
    opens("5f07a24");
}

#[test]
fn the_data_of_829d86ec_opens() {
    opens("829d86ec");
}

#[test]
fn the_data_of_e7afb8c6_opens() {
    opens("e7afb8c6");
}

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "secured");
    let authority = archive.path("data/tls/ca.pem");
    let secret = fs::read(archive.path("data/tls/jwt.secret")).expect("the secret");
    let node = archive.start("data", &["--auth-mode", "auto-tls"]);
    assert!(fs::read(archive.path("data/tls/jwt.secret")).expect("the secret") == secret);

    let token = archive.path("data/tls/bootstrap_admin.token");
    let admin = ["--ca", &authority, "--token-file", &token];
    archive.assert_unchanged(&node, &admin);
    let audit = ctl(&node, &admin, "security audit verify");
    assert_eq!(audit.code, 0, "{audit:?}");
    assert!(ctl(&node, &admin, "security audit tail -n 100").stdout.contains("helpdesk"));

    let run_as = |subject: &str, command: &str| {
        let token = archive.path(&format!("{subject}.token"));
        ctl(&node, &["--ca", &authority, "--token-file", &token], command)
    };
    assert!(run_as("helpdesk", "topics peek /shop/orders").stdout.contains("order 0"));
    assert_ne!(run_as("helpdesk", "topics publish /shop/orders -m x").code, 0);
    assert!(run_as("former", "topics peek /shop/orders").stderr.contains("revoked"));
}
