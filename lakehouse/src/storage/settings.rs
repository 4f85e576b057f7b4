//! Merges the sources of S3 settings. In rising precedence: the environment, the catalog's answer,
//! `storage.options`, and `s3.*` in `catalog.properties`. The keys that sign catalog requests are
//! found in the same way, from the environment and their own properties.
//!
//! Invariant: the merged settings never make the S3 client ask an instance or container metadata
//! service for credentials, unless `storage.instance_credentials` allows it.

use object_store::ClientConfigKey::AllowHttp;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use std::collections::{BTreeMap, HashMap};

pub type Options = HashMap<Key, String>;

#[derive(Clone, Default)]
pub struct Settings {
    configured: Options,
    /// Fallback AWS access keys, which take precedence only over those of the environment.
    default_keys: Options,
    default_region: Option<String>,
    allows_instance_credentials: bool,
}

/// The keys and the region with which requests to an AWS service are signed.
pub struct Identity {
    pub keys: AwsCredentialProvider,
    pub region: String,
}

impl Settings {
    pub fn new(
        options: &BTreeMap<String, String>,
        properties: &BTreeMap<String, String>,
        allows_instance_credentials: bool,
    ) -> Result<Settings, String> {
        let mut configured = Options::new();
        for (name, value) in options {
            let key = key(name).ok_or(format!("storage.options: `{name}` is not an S3 option"))?;
            configured.insert(key, value.clone());
        }
        overlay(&mut configured, from_iceberg(properties));
        check(&configured)?;
        Ok(Settings { configured, allows_instance_credentials, ..Settings::default() })
    }

    /// Returns the settings for signing catalog requests. Iceberg's Java client names the keys
    /// `rest.*`, and PyIceberg `client.*`.
    pub fn for_signing(
        properties: &BTreeMap<String, String>,
        allows_instance_credentials: bool,
    ) -> Result<Settings, String> {
        let mut configured = keys(properties, "client")?;
        overlay(&mut configured, keys(properties, "rest")?);
        configured.extend(signing_region(properties).map(|region| (Key::Region, region)));
        configured.insert(Key::SkipSignature, "false".into());
        check(&configured)?;
        Ok(Settings { configured, allows_instance_credentials, ..Settings::default() })
    }

    /// Makes S3 access fall back to the credentials in the `client.*` properties, as PyIceberg
    /// does, and to the Iceberg catalog's region.
    pub fn default_to_signing_properties(
        &mut self,
        properties: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        self.default_keys = keys(properties, "client")?;
        self.default_region = signing_region(properties);
        Ok(())
    }

    /// Returns the AWS keys and region of settings that were built by
    /// [`for_signing`](Self::for_signing). Sends no request.
    pub fn identity(&self) -> Result<Identity, String> {
        let options = self.merge(&environment(), &HashMap::new(), "rest")?;
        let region = options.get(&Key::Region).cloned();
        let region =
            region.ok_or("no region: set `rest.signing-region` in `catalog.properties`")?;
        // `object_store` exposes its AWS credential providers only through an S3 client.
        let builder = AmazonS3Builder::new().with_bucket_name("unused");
        let builder = options.iter().fold(builder, |to, (key, value)| to.with_config(*key, value));
        let client = builder.build().map_err(|error| error.to_string())?;
        Ok(Identity { keys: client.credentials().clone(), region })
    }

    pub fn has_credentials(&self) -> bool {
        self.allows_instance_credentials || self.configured.contains_key(&Key::AccessKeyId)
    }

    pub(super) fn resolve(
        &self,
        environment: &BTreeMap<String, String>,
        vended: &HashMap<String, String>,
    ) -> Result<Options, String> {
        self.merge(environment, vended, "s3")
    }

    /// Merges all sources of S3 settings. If none has access keys, the error names the properties
    /// with the prefix `group`.
    fn merge(
        &self,
        environment: &BTreeMap<String, String>,
        vended: &HashMap<String, String>,
        group: &str,
    ) -> Result<Options, String> {
        let mut options: Options = (environment.iter())
            .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
            .filter_map(|(name, value)| Some((key(name)?, value.clone())))
            .collect();
        if let Some(region) = &self.default_region {
            options.entry(Key::Region).or_insert_with(|| region.clone());
        }
        overlay(&mut options, self.default_keys.clone());
        overlay(&mut options, from_iceberg(vended));
        overlay(&mut options, self.configured.clone());
        check(&options)?;
        if options.get(&Key::Endpoint).is_some_and(|url| url.starts_with("http://")) {
            options.entry(Key::Client(AllowHttp)).or_insert("true".into());
        }
        if is_true(options.get(&Key::SkipSignature)) {
            options
                .extend([Key::AccessKeyId, Key::SecretAccessKey].map(|key| (key, String::new())));
        }
        let has = |key| options.contains_key(&key);
        let is_container = has(Key::ContainerCredentialsRelativeUri)
            || has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile);
        if has(Key::AccessKeyId) || has(Key::WebIdentityTokenFile) && has(Key::RoleArn) {
            Ok(options)
        } else if !self.allows_instance_credentials {
            Err(format!(
                "no keys: set `{group}.access-key-id` and `{group}.secret-access-key` in \
                 `catalog.properties`, or `storage.instance_credentials: true` to use the role of \
                 this machine"
            ))
        } else if !is_container && is_true(environment.get("AWS_EC2_METADATA_DISABLED")) {
            Err("no keys, and AWS_EC2_METADATA_DISABLED forbids asking for them".into())
        } else {
            Ok(options)
        }
    }
}

pub(super) fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// Reads AWS credentials from the properties with the prefix `group`, such as `s3.access-key-id`.
fn keys(properties: &BTreeMap<String, String>, group: &str) -> Result<Options, String> {
    let mut options = Options::new();
    for (key, name) in [
        (Key::AccessKeyId, "access-key-id"),
        (Key::SecretAccessKey, "secret-access-key"),
        (Key::Token, "session-token"),
    ] {
        let value = properties.get(&format!("{group}.{name}")).filter(|value| !value.is_empty());
        options.extend(value.map(|value| (key, value.clone())));
    }
    check(&options).map_err(|why| format!("`{group}.*`: {why}"))?;
    Ok(options)
}

fn signing_region(properties: &BTreeMap<String, String>) -> Option<String> {
    let given = |name: &str| properties.get(name).filter(|region| !region.is_empty());
    given("rest.signing-region").or(given("client.region")).cloned()
}

pub(super) fn is_true(value: Option<&String>) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn key(name: &str) -> Option<Key> {
    match name.to_lowercase().as_str() {
        "access_key" => Some(Key::AccessKeyId),
        "secret_key" => Some(Key::SecretAccessKey),
        "aws_endpoint_url_s3" => Some(Key::Endpoint),
        "aws_default_region" | "default_region" => Some(Key::Region),
        other => other.parse().ok(),
    }
}

fn check(options: &Options) -> Result<(), String> {
    let is_http = |url: url::Url| matches!(url.scheme(), "http" | "https");
    if options.get(&Key::Endpoint).is_some_and(|url| !url::Url::parse(url).is_ok_and(is_http)) {
        return Err("the S3 endpoint must be a URL such as `http://127.0.0.1:9000`".into());
    }
    if options.contains_key(&Key::AccessKeyId) != options.contains_key(&Key::SecretAccessKey) {
        return Err("give both the access key id and its secret key".into());
    }
    // The client panics on a value that a header or a URL cannot hold.
    for key in [Key::Endpoint, Key::Region, Key::AccessKeyId, Key::Token] {
        if options.get(&key).is_some_and(|value| !value.bytes().all(|c| c.is_ascii_graphic())) {
            return Err(format!("`{}` must be ASCII without white space", key.as_ref()));
        }
    }
    Ok(())
}

/// Overrides the S3 options in `lower` with those in `upper`. Replacing the access key also drops
/// the old session token, which is valid only with the old key.
fn overlay(lower: &mut Options, upper: Options) {
    if upper.contains_key(&Key::AccessKeyId) {
        lower.remove(&Key::Token);
    }
    lower.extend(upper);
}

fn from_iceberg<'a>(properties: impl IntoIterator<Item = (&'a String, &'a String)>) -> Options {
    let properties: BTreeMap<_, _> = properties.into_iter().map(|(k, v)| (&**k, v)).collect();
    let encryption = properties.get("s3.sse.type").map(|kind| kind.to_lowercase());
    let translate = |(name, value): (&str, &String)| {
        let (name, value) = match (name, encryption.as_deref()) {
            ("s3.endpoint", _) => ("endpoint", value.as_str()),
            ("client.region" | "s3.region", _) => ("region", value.as_str()),
            ("s3.access-key-id", _) => ("access_key_id", value.as_str()),
            ("s3.secret-access-key", _) => ("secret_access_key", value.as_str()),
            ("s3.session-token", _) => ("token", value.as_str()),
            ("s3.allow-anonymous" | "s3.anonymous", _) => ("skip_signature", value.as_str()),
            ("s3.path-style-access", _) => (
                "virtual_hosted_style_request",
                if is_true(Some(value)) { "false" } else { "true" },
            ),
            ("s3.sse.type", Some("s3")) => ("server_side_encryption", "AES256"),
            ("s3.sse.type", Some("kms")) => ("server_side_encryption", "aws:kms"),
            ("s3.sse.type", Some("dsse-kms")) => ("server_side_encryption", "aws:kms:dsse"),
            ("s3.sse.type", Some("custom")) => ("server_side_encryption", "sse-c"),
            ("s3.sse.type", Some(other)) if other != "none" => ("server_side_encryption", other),
            ("s3.sse.key", Some("custom")) => ("sse_customer_key_base64", value.as_str()),
            ("s3.sse.key", _) => ("sse_kms_key_id", value.as_str()),
            _ => return None,
        };
        Some((key(name)?, value.to_owned()))
    };
    properties.into_iter().filter(|(_, value)| !value.is_empty()).filter_map(translate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map<T: FromIterator<(String, String)>>(text: &str) -> T {
        text.split(' ')
            .filter_map(|of| of.split_once('='))
            .map(|(k, v)| (k.into(), v.into()))
            .collect()
    }

    #[test]
    fn the_more_explicit_source_wins() {
        let options = map("access_key=own secret_key=own region=options");
        let own = Settings::new(&options, &map("s3.region=property"), false).unwrap();
        let environment = map("AWS_ENDPOINT_URL_S3=http://127.0.0.1:1");
        let vended =
            map("s3.endpoint=http://127.0.0.1:2 s3.access-key-id=v s3.secret-access-key=v \
                s3.session-token=t");
        let merged = own.resolve(&environment, &vended).unwrap();
        assert_eq!(
            [Key::Region, Key::AccessKeyId, Key::Endpoint].map(|key| &merged[&key]),
            ["property", "own", "http://127.0.0.1:2"]
        );
        assert!(!merged.contains_key(&Key::Token));
        assert_eq!(Settings::default().resolve(&environment, &vended).unwrap()[&Key::Token], "t");
    }

    #[test]
    fn signing_takes_the_most_explicit_keys_and_needs_consent_for_a_role() {
        let environment = "AWS_ACCESS_KEY_ID=e AWS_SECRET_ACCESS_KEY=e AWS_SESSION_TOKEN=e";
        let client = "client.access-key-id=c client.secret-access-key=c client.session-token=c";
        let both = format!("{client} rest.access-key-id=r rest.secret-access-key=r");
        let merge = |properties: &str, environment: &str| {
            let settings = Settings::for_signing(&map(properties), false).unwrap();
            settings.merge(&map(environment), &map(""), "rest")
        };
        for (properties, key, token) in
            [("", "e", Some("e")), (client, "c", Some("c")), (both.as_str(), "r", None)]
        {
            let merged = merge(properties, environment).unwrap();
            assert_eq!(merged[&Key::AccessKeyId], key);
            assert_eq!(merged.get(&Key::Token).map(String::as_str), token);
        }
        assert!(merge("", "AWS_SKIP_SIGNATURE=true").unwrap_err().contains("rest.access-key-id"));
    }

    #[test]
    fn instance_credentials_need_consent() {
        let is_usable = |allows, environment| {
            let settings = Settings::new(&map(""), &map(""), allows).unwrap();
            settings.resolve(&map(environment), &map("")).is_ok()
        };
        assert!(!is_usable(false, ""));
        assert!(!is_usable(false, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/x AWS_ROLE_ARN=r"));
        assert!(!is_usable(true, "AWS_EC2_METADATA_DISABLED=true"));
        assert!(is_usable(true, ""));
        assert!(is_usable(false, "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"));
    }
}
