//! Tests that a reload accepts exactly the files that a start accepts.

use super::*;
use crate::secrets::auto::AutoTlsFiles;
use danube_broker::BrokerOptions;
use danube_keys::{ClusterCa, ClusterSecret, ServerName, TokenKey};
use std::path::Path;
use std::sync::Arc;

const DAY_MS: u64 = 86_400_000;
const NOW: WallMs = WallMs(20_000 * DAY_MS);
const HOST: &str = "one.example";

fn authority(letter: &str) -> ClusterCa {
    ClusterSecret::new(&letter.repeat(32)).unwrap().authority()
}

fn files_in(dir: &Path) -> TlsFiles {
    TlsFiles {
        certificate: dir.join("cert.pem"),
        key: dir.join("key.pem"),
        authority: Some(dir.join("ca.pem")),
        tokens: TokenKey::new(&vec![7; 32].into()).unwrap(),
        peer_host: Some(HOST.to_owned()),
        issuer: None,
    }
}

fn issue(dir: &Path, issuer: &ClusterCa, host: &'static str, at: WallMs) {
    let pair = issuer.issue(&[ServerName::try_from(host).unwrap()], at);
    std::fs::write(dir.join("cert.pem"), pair.certificate).unwrap();
    std::fs::write(dir.join("key.pem"), &*pair.key).unwrap();
}

fn trust(dir: &Path, pem: &str) {
    std::fs::write(dir.join("ca.pem"), pem).unwrap();
}

fn started_in(dir: &Path) -> CertificateReloader {
    issue(dir, &authority("a"), HOST, NOW);
    trust(dir, &authority("a").certificate(NOW));
    CertificateReloader::new(files_in(dir), NOW).unwrap()
}

fn started_with_auto_tls(data_dir: &Path, now: WallMs) -> CertificateReloader {
    let options = BrokerOptions { data_dir: data_dir.into(), ..BrokerOptions::default() };
    let (_, issuer) = AutoTlsFiles::of(&options, &[]).open(Some(&"a".repeat(32)), now).unwrap();
    let files = files_in(&data_dir.join("tls"));
    let files = TlsFiles { issuer: Some(issuer), peer_host: None, ..files };
    CertificateReloader::new(files, now).unwrap()
}

#[test]
fn what_a_start_refuses_replaces_nothing_and_is_counted_once() {
    let both = authority("a").certificate(NOW) + &authority("b").certificate(NOW);
    let expired = WallMs(NOW.0 - 400 * DAY_MS);
    let assert_refused = |reason: &str, change: &dyn Fn(&Path)| {
        let dir = tempfile::tempdir().unwrap();
        let mut reloader = started_in(dir.path());
        let before = reloader.tls.credentials();
        change(dir.path());
        reloader.reload(NOW);
        reloader.reload(NOW);
        assert!(Arc::ptr_eq(&before, &reloader.tls.credentials()), "{reason}");
        assert_eq!(reloader.tls.refused(), 1, "{reason}");
        let at_start = CertificateReloader::new(files_in(dir.path()), NOW).err().unwrap().message;
        assert!(at_start.contains(reason), "{at_start}");
        assert_eq!(reloader.refusal.unwrap().reason, at_start);
    };
    assert_refused("was not issued by", &|dir| issue(dir, &authority("b"), HOST, NOW));
    assert_refused("was not issued by", &|dir| trust(dir, &authority("b").certificate(NOW)));
    assert_refused("has expired", &|dir| issue(dir, &authority("a"), HOST, expired));
    assert_refused("ca.pem: the certificate file has no", &|dir| trust(dir, ""));
    assert_refused("ca.pem: the cert", &|dir| trust(dir, &both[..both.len() - 100]));
    assert_refused("cannot read", &|dir| std::fs::remove_file(dir.join("ca.pem")).unwrap());
    assert_refused("not valid for this host name", &|dir| {
        trust(dir, &both);
        issue(dir, &authority("b"), "two.example", NOW);
    });
}

#[test]
fn a_changed_ca_file_alone_is_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let mut reloader = started_in(dir.path());
    let both = authority("a").certificate(NOW) + &authority("b").certificate(NOW);
    trust(dir.path(), &both);
    reloader.reload(NOW);
    let reloaded = reloader.tls.credentials();
    assert_eq!(reloaded.trust.as_ref().unwrap().authority_pem(), both.as_bytes());
    reloader.reload(NOW);
    assert!(Arc::ptr_eq(&reloaded, &reloader.tls.credentials()), "nothing has changed");
}

#[test]
fn a_ca_that_was_appended_without_a_line_break_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut reloader = started_in(dir.path());
    let [old, new] = ["a", "b"].map(|letter| authority(letter).certificate(NOW));
    trust(dir.path(), &format!("{}{new}", old.trim_end()));
    reloader.reload(NOW);
    assert!(reloader.refusal.is_some_and(|refusal| refusal.reason.contains("line break")));
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_installed_once_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut reloader = started_in(dir.path());
    let expiry = reloader.tls.credentials().certificate.expires_at();
    let tomorrow = WallMs(NOW.0 + DAY_MS);
    issue(dir.path(), &authority("a"), HOST, tomorrow);
    reloader.reload(NOW);
    assert_eq!(reloader.tls.credentials().certificate.expires_at(), expiry);
    reloader.reload(tomorrow);
    assert_eq!(reloader.tls.credentials().certificate.expires_at().0, expiry.0 + DAY_MS);
}

#[test]
fn a_generated_certificate_is_valid_again_after_the_clock_was_wrong() {
    let ca = authority("a").certificate(NOW);
    for wrong in [NOW.0 + DAY_MS, NOW.0 + 700 * DAY_MS, NOW.0 - 700 * DAY_MS].map(WallMs) {
        let dir = tempfile::tempdir().unwrap();
        let mut reloader = started_with_auto_tls(dir.path(), wrong);
        reloader.reload(NOW);
        assert_eq!(reloader.tls.credentials().certificate.check(ca.as_bytes(), NOW), Ok(()));

        let dir = tempfile::tempdir().unwrap();
        started_with_auto_tls(dir.path(), wrong);
        let restarted = started_with_auto_tls(dir.path(), NOW);
        assert_eq!(restarted.tls.credentials().certificate.check(ca.as_bytes(), NOW), Ok(()));
    }
}

#[test]
fn auto_tls_refuses_files_that_a_start_would_replace() {
    let dir = tempfile::tempdir().unwrap();
    let mut reloader = started_with_auto_tls(dir.path(), NOW);
    let before = reloader.tls.credentials();
    issue(&dir.path().join("tls"), &authority("a"), HOST, NOW);
    reloader.reload(NOW);
    assert!(Arc::ptr_eq(&before, &reloader.tls.credentials()));
    assert!(reloader.refusal.unwrap().reason.contains("not generated for this broker"));
}
