//! Tests of token verification with hand-built valid and invalid tokens.

use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Value, json};

const NOW: WallMs = WallMs(1_700_000_000_000);

fn secret(byte: u8) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(vec![byte; SECRET_LEN_MIN])
}

fn key() -> TokenKey {
    TokenKey::new(&secret(7)).expect("long enough")
}

fn claims() -> Value {
    json!({
        "sub": "ann", "principal_name": "ann", "principal_type": "user",
        "iss": "danube-cluster", "exp": NOW.0 / 1_000 + 60,
    })
}

/// Builds a token from an arbitrary header and claims, signed with `secret`.
fn signed(header: &Value, claims: &str, secret: &[u8]) -> String {
    let message = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims));
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret);
    let tag = ring::hmac::sign(&key, message.as_bytes());
    format!("{message}.{}", BASE64.encode(tag.as_ref()))
}

fn signed_with_test_key(claims: &Value) -> String {
    signed(&json!({"alg": "HS256", "typ": "JWT"}), &claims.to_string(), &secret(7))
}

fn refusal(token: &str) -> TokenError {
    key().verify(token, NOW).expect_err("the token must be rejected")
}

#[test]
fn issued_token_verifies_until_it_expires() {
    let principal = Principal {
        kind: PrincipalKind::ServiceAccount,
        name: PrincipalName::parse("shop").expect("well formed"),
    };
    let issued = key().issue(principal.clone(), NOW, 60_000, true);
    assert_eq!(key().verify(&issued.token, NOW), Ok(issued.claims.clone()));
    assert_eq!(issued.claims.principal, principal);
    assert_eq!(key().verify(&issued.token, WallMs(NOW.0 + 60_000)), Err(TokenError::Expired));
    assert!(!format!("{issued:?} {:?}", key()).contains(&issued.token));
    // Tokens from the upstream Danube project's tools are accepted too.
    assert!(key().verify(&signed_with_test_key(&claims()), NOW).is_ok());
}

#[test]
fn attacks_1_and_2_unsigned_or_wrongly_signed_tokens_are_refused() {
    let text = claims().to_string();
    let unsigned = |alg: &str| {
        let header = json!({"alg": alg, "typ": "JWT"});
        format!("{}.{}.", BASE64.encode(header.to_string()), BASE64.encode(&text))
    };
    for alg in ["none", "None", "NONE", "HS256", "RS256", "HS512"] {
        assert!(key().verify(&unsigned(alg), NOW).is_err(), "{alg}");
    }
    let header = json!({"alg": "HS256"});
    assert_eq!(refusal(&signed(&header, &text, &secret(8))), TokenError::Signature);
    assert_eq!(refusal(&signed(&header, &text, b"")), TokenError::Signature);
}

#[test]
fn attacks_3_and_4_a_header_that_names_another_key_changes_nothing() {
    let text = claims().to_string();
    let own = BASE64.encode(secret(9).as_slice());
    for extra in [
        json!({"jwk": {"kty": "oct", "k": own, "alg": "HS256"}}),
        json!({"jku": "http://127.0.0.1:1/keys", "x5u": "http://127.0.0.1:1/chain"}),
        json!({"kid": "../../../../dev/null"}),
        json!({"kid": "x' UNION SELECT 'secret"}),
    ] {
        let mut header = json!({"alg": "HS256"});
        for (name, value) in extra.as_object().expect("an object") {
            header[name] = value.clone();
        }
        assert!(key().verify(&signed(&header, &text, &secret(9)), NOW).is_err(), "{header}");
    }
}

#[test]
fn attacks_5_6_and_8_invalid_claims_are_refused() {
    let with = |name: &str, value: Value| {
        let mut claims = claims();
        match value {
            Value::Null => drop(claims.as_object_mut().expect("an object").remove(name)),
            value => claims[name] = value,
        }
        refusal(&signed_with_test_key(&claims))
    };
    for name in ["sub", "principal_name", "principal_type", "iss", "exp"] {
        assert_eq!(with(name, Value::Null), TokenError::Malformed, "{name}");
    }
    for wrong in [json!("9999999999"), json!(-1.5), json!(-1), json!(1e300), json!([])] {
        for name in ["exp", "nbf", "iat"] {
            assert_eq!(with(name, wrong.clone()), TokenError::Malformed, "{name}: {wrong}");
        }
    }
    assert_eq!(with("exp", json!(0)), TokenError::Expired);
    assert_eq!(with("nbf", json!(NOW.0 / 1_000 + 30)), TokenError::NotYet);
    assert_eq!(with("iss", json!("somebody-else")), TokenError::Issuer);
    for kind in ["broker", "broker_internal", "anonymous", "", "User"] {
        assert_eq!(with("principal_type", json!(kind)), TokenError::Malformed, "{kind}");
    }
    for name in ["", "a/b", "a\nb"] {
        assert_eq!(with("principal_name", json!(name)), TokenError::Malformed, "{name:?}");
    }
}

#[test]
fn a_token_for_another_audience_is_refused() {
    for (audience, expected) in [
        (json!("payroll"), Err(TokenError::Audience)),
        (json!(["payroll", "danube-tools"]), Err(TokenError::Audience)),
        (json!([]), Err(TokenError::Audience)),
        (json!(7), Err(TokenError::Malformed)),
        (json!("danube"), Ok(())),
        (json!(["payroll", "danube-cluster"]), Ok(())),
    ] {
        let mut claims = claims();
        claims["aud"] = audience;
        assert_eq!(
            key().verify(&signed_with_test_key(&claims), NOW).map(drop),
            expected,
            "{claims}"
        );
    }
}

#[test]
fn times_may_have_fractions_of_a_second() {
    let mut claims = claims();
    let now = (NOW.0 / 1_000) as f64;
    claims["iat"] = json!(now - 0.25);
    claims["nbf"] = json!(now - 0.125);
    claims["exp"] = json!(now + 0.5);
    let verified = key()
        .verify(&signed_with_test_key(&claims), WallMs(NOW.0 + 499))
        .expect("it is still valid");
    assert_eq!(
        (verified.issued_at, verified.expires_at),
        (Some(WallMs(NOW.0 - 250)), WallMs(NOW.0 + 500))
    );
    assert_eq!(
        key().verify(&signed_with_test_key(&claims), WallMs(NOW.0 + 500)),
        Err(TokenError::Expired)
    );
    claims["nbf"] = json!(now + 5.5);
    assert_eq!(refusal(&signed_with_test_key(&claims)), TokenError::NotYet);
}

#[test]
fn attack_7_a_flood_of_claims_is_refused_before_it_is_read() {
    let mut many = claims();
    for number in 0..1_000 {
        many[format!("claim-{number}")] = json!("x");
    }
    assert_eq!(refusal(&signed_with_test_key(&many)), TokenError::Malformed);
    assert_eq!(refusal(&"x".repeat(10 << 20)), TokenError::Malformed);
    // A duplicate claim is ambiguous, so the token is rejected.
    let twice = claims().to_string().replacen('{', "{\"sub\":\"root\",", 1);
    let header = json!({"alg": "HS256"});
    assert_eq!(refusal(&signed(&header, &twice, &secret(7))), TokenError::Malformed);
}

#[test]
fn a_short_secret_is_rejected() {
    let error = TokenKey::new(&Zeroizing::new(vec![1; 8])).expect_err("too short");
    assert!(error.to_string().contains("8 bytes"), "{error}");
}

fn compact(kind: PrincipalKind, name: &str) -> IssuedToken {
    let name = PrincipalName::parse(name).expect("well formed");
    key().issue_compact(Principal { kind, name }, NOW, 60_000)
}

#[test]
fn a_compact_token_has_the_documented_form_and_the_usual_validity() {
    // Computed from the description of the format with Python's `hmac`.
    let token = "dt1.AgBlU_EAAGVT8TxzZW5zb3ItMDA0MmA_Qk-DDEYX6EjqmauhW4Y";
    assert_eq!(compact(PrincipalKind::ServiceAccount, "sensor-0042").token, token);
    assert!(key().verify(token, WallMs(NOW.0 + 59_999)).is_ok());
    assert_eq!(key().verify(token, WallMs(NOW.0 + 60_000)), Err(TokenError::Expired));
    assert_eq!(key().verify(token, WallMs(NOW.0 - 6_000)), Err(TokenError::NotYet));
    let other = TokenKey::new(&secret(8)).expect("long enough");
    assert_eq!(other.verify(token, NOW), Err(TokenError::Signature));
}

proptest! {
    #[test]
    fn a_compact_token_has_the_claims_of_a_jwt_and_no_change_of_it_is_valid(
        kind in select(PrincipalKind::ALL.to_vec()),
        name in "[^/\\p{Cc}]{1,60}",
        at in any::<Index>(),
        replacement in "[ -~]{0,2}",
    ) {
        let IssuedToken { token, claims } = compact(kind, &name);
        let jwt = key().issue(claims.principal, NOW, 60_000, true);
        prop_assert_eq!(key().verify(&token, NOW), Ok(jwt.claims));
        let at = at.index(token.len());
        let mut changed = token.clone();
        changed.replace_range(at..=at, &replacement);
        prop_assert_eq!(key().verify(&changed, NOW).is_ok(), changed == token);
        prop_assert!(key().verify(&token[..at], NOW).is_err());
    }
}

#[test]
fn a_token_follows_a_clock_jump_in_both_directions() {
    const HOUR: u64 = 3_600_000;
    let refusal_at = |issued_at: u64, now: u64| {
        let name = PrincipalName::parse("shop").expect("well formed");
        let principal = Principal { kind: PrincipalKind::ServiceAccount, name };
        let issued = key().issue(principal, WallMs(issued_at), 4 * HOUR, true);
        key().verify(&issued.token, WallMs(now)).err()
    };
    let ahead = NOW.0 + 24 * HOUR;
    let behind = NOW.0 - 24 * HOUR;
    assert_eq!(refusal_at(NOW.0, ahead), Some(TokenError::Expired));
    assert_eq!(refusal_at(behind - HOUR, behind), None, "it has really expired");
    assert_eq!(refusal_at(NOW.0, behind), Some(TokenError::NotYet));
    assert_eq!(refusal_at(ahead, NOW.0), Some(TokenError::NotYet));
    assert_eq!(refusal_at(NOW.0, NOW.0 + HOUR), None);
}
