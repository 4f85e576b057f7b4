//! Tests `danube ctl security`: roles, bindings, tokens and the audit log.

use crate::harness::{Node, danube, danube_ok, danube_with};
use serde_json::{Value, json};

/// Runs `danube ctl security` with the words of `line`, asserts success and returns stdout.
#[track_caller]
fn security(node: &Node, line: &str) -> String {
    let start = ["ctl", "--endpoint", node.addresses().admin.as_str(), "security"];
    danube_ok(&start.into_iter().chain(line.split_whitespace()).collect::<Vec<_>>())
}

#[test]
fn roles_and_bindings_are_created_read_and_deleted() {
    let node = Node::start();
    let read = |line: &str| -> Value {
        serde_json::from_str(&security(&node, &format!("{line} --output json"))).expect("JSON")
    };
    security(&node, "roles create support --permissions Lookup,ReadPayload");
    let support =
        json!({"name": "support", "permissions": ["Lookup", "ReadPayload"], "system": false});
    assert_eq!(read("roles get support"), support);
    assert!(read("roles list").as_array().expect("a list").contains(&support));

    security(
        &node,
        "bindings create b1 --principal-type service_account --principal-name my-app \
         --roles support,producer --scope topic --resource /default/my-topic",
    );
    let binding = json!({
        "id": "b1", "principal_type": "service_account", "principal_name": "my-app",
        "role_names": ["producer", "support"], "scope": "topic",
        "resource_name": "/default/my-topic",
    });
    let at = "--scope topic --resource /default/my-topic";
    assert_eq!(read(&format!("bindings get b1 {at}")), binding);
    for list in [at, "", "--on /default/my-topic", "--principal my-app"] {
        assert_eq!(read(&format!("bindings list {list}")), json!([binding]), "{list}");
    }
    assert_eq!(read("bindings list --on /default/other"), json!([]));

    let check = "check --principal service_account:my-app --permission Produce --resource";
    let allowed = security(&node, &format!("{check} /default/my-topic"));
    assert_eq!(allowed, "yes: binding b1 gives producer, support on topic /default/my-topic\n");
    let line = ["ctl", "--endpoint", &node.addresses().admin, "security"].into_iter();
    let line: Vec<&str> = line.chain(check.split_whitespace()).chain(["default"]).collect();
    let denied = danube(&line);
    assert_eq!((denied.code, denied.stdout.as_str()), (1, ""));
    assert!(denied.stderr.contains("bind one of the roles admin, producer:"), "{}", denied.stderr);

    security(&node, &format!("bindings delete b1 {at}"));
    security(&node, "roles delete support");
    assert_eq!(read("bindings list"), json!([]));
    assert!(security(&node, "whoami").contains("authentication is off"));
}

#[test]
fn a_token_is_created_and_validated_without_a_broker() {
    let secret = "a secret of thirty-two characters";
    let environment = [("DANUBE_JWT_SECRET_KEY", secret)];
    let tokens = |line: &str| {
        let start = ["ctl", "security", "tokens"].into_iter();
        danube_with(&start.chain(line.split_whitespace()).collect::<Vec<_>>(), &environment)
    };
    let made = tokens("create --subject my-app --ttl 24h");
    assert_eq!(made.code, 0, "{made:?}");
    let token = made.stdout.trim_end();
    assert!(!token.contains(char::is_whitespace) && made.stderr.contains("valid until"));

    let read = tokens(&format!("validate --token {token}"));
    assert!(read.stdout.starts_with("service_account:my-app, until 2"), "{read:?}");
    let last = if token.ends_with('A') { "B" } else { "A" };
    let forged = tokens(&format!("validate --token {}{last}", &token[..token.len() - 1]));
    assert_eq!(forged.code, 1, "{forged:?}");
    let short = tokens("create --subject my-app --secret-key guessed");
    assert_eq!(short.code, 2, "{short:?}");
    let endless = tokens("create --subject my-app --ttl 36526d");
    assert!(endless.code != 0 && endless.stderr.contains("100 years"), "{endless:?}");
    for run in [&made, &read, &forged, &short] {
        assert!(!run.stderr.contains(secret) && !run.stderr.contains("guessed"), "{run:?}");
    }
}

#[test]
fn the_audit_log_records_the_principal_and_is_verified_against_a_seal() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let tls = node.data_dir().join("tls");
    let file = |name: &str| tls.join(name).display().to_string();
    let ca = file("ca.pem");
    let token = file("bootstrap_admin.token");
    let at = ["--endpoint", &node.addresses().admin, "--ca", &ca, "--token-file", &token];
    let ctl = |line: &str| {
        danube(&["ctl"].into_iter().chain(at).chain(line.split_whitespace()).collect::<Vec<_>>())
    };
    let none = ctl("security audit tail");
    assert!(none.code == 0 && none.stderr.contains("the audit log is empty"), "{none:?}");
    assert_eq!(ctl("topics create /default/t").code, 0);
    let tail = ctl("security audit tail");
    let line = tail.stdout.lines().last().expect("a line");
    for part in ["user:bootstrap-admin", "CreateTopic", "topic `/default/t`", "ok"] {
        assert!(line.contains(part), "{part} in {tail:?}");
    }

    let verified = ctl("security audit verify");
    let seal = verified.stdout.lines().find_map(|line| line.strip_prefix("seal: "));
    let seal = seal.unwrap_or_else(|| panic!("no seal in {verified:?}"));
    assert_eq!(ctl("topics delete /default/t").code, 0);
    let later = ctl(&format!("security audit verify --seal {seal}"));
    assert!(later.code == 0 && !later.stdout.contains(seal), "{later:?}");
    let last = if seal.ends_with('0') { "1" } else { "0" };
    let other = ctl(&format!("security audit verify --seal {}{last}", &seal[..seal.len() - 1]));
    assert!(other.code == 1 && other.stderr.contains("does not match the seal"), "{other:?}");
}
