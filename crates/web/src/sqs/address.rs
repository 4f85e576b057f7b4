//! Parses queue names, URLs and ARNs, and the credentials of a signed request.

use super::error::{ErrorCode, SqsError, invalid};
use danube_core::TopicName;

/// The AWS account id in the URL and ARN of every queue. The account id in a request is ignored.
pub(super) const ACCOUNT: &str = "000000000000";
/// Maximum length of a queue's name and of the id of a batch entry.
pub(super) const SQS_NAME_LEN_MAX: usize = 80;

pub(super) fn is_identifier(text: &str) -> bool {
    (1..=SQS_NAME_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(super) fn is_queue_name(name: &str) -> bool {
    name.len() <= SQS_NAME_LEN_MAX && is_identifier(name.strip_suffix(".fifo").unwrap_or(name))
}

pub(super) fn is_fifo(topic: &TopicName) -> bool {
    topic.as_str().ends_with(".fifo")
}

pub(super) fn topic_of_name(namespace: &str, name: &str) -> Result<TopicName, SqsError> {
    if !is_queue_name(name) {
        return Err(invalid(format!(
            "`{name}` is not a queue name; use 1 to {SQS_NAME_LEN_MAX} letters, digits, `-` and \
             `_`, and end that of a FIFO queue in `.fifo`"
        )));
    }
    let topic = TopicName::parse(&format!("/{namespace}/{name}"))?;
    if topic.partition().is_some() {
        return Err(invalid(format!(
            "`{name}` is not a queue name: `-part-<number>` denotes a partition"
        )));
    }
    Ok(topic)
}

/// Returns the topic that a queue URL names. Only the last path segment is used, so a URL of
/// another broker or of Amazon works, and so does a bare queue name.
pub(super) fn topic_of_url(namespace: &str, url: &str) -> Result<TopicName, SqsError> {
    let name = url.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    topic_of_name(namespace, name)
        .map_err(|error| SqsError { code: ErrorCode::QueueDoesNotExist, ..error })
}

pub(super) fn topic_of_arn(namespace: &str, arn: &str) -> Result<TopicName, SqsError> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sqs", _, _, name] => topic_of_name(namespace, name),
        _ => {
            Err(invalid(format!("`{arn}` is not the ARN of a queue; use its attribute `QueueArn`")))
        }
    }
}

pub(super) fn arn(region: &str, topic: &TopicName) -> String {
    format!("arn:aws:sqs:{region}:{ACCOUNT}:{}", topic.topic())
}

/// The access key and region of a signed request. The signature is not verified.
pub(super) struct CredentialScope<'a> {
    pub access_key: &'a str,
    pub region: &'a str,
}

impl CredentialScope<'_> {
    /// Parses an AWS `Authorization` header.
    pub(super) fn parse(header: &str) -> Option<CredentialScope<'_>> {
        let signed = header.strip_prefix("AWS4-")?;
        // Fast path: the AWS SDKs put `Credential=` right after the algorithm's name.
        let rest = match signed.strip_prefix("HMAC-SHA256 Credential=") {
            Some(rest) => rest,
            None => signed.split_once("Credential=")?.1,
        };
        CredentialScope::of_credential(rest.split(',').next()?)
    }

    fn of_credential(credential: &str) -> Option<CredentialScope<'_>> {
        let mut parts = credential.split('/');
        Some(CredentialScope { access_key: parts.next()?, region: parts.nth(1)? })
    }
}

/// The credentials in a presigned URL, with signature version 4 or 2.
#[derive(Default)]
pub(super) struct UrlCredentials {
    credential: Option<String>,
    pub access_key: Option<String>,
    pub session_token: Option<String>,
}

impl UrlCredentials {
    pub(super) fn parse(query: &str) -> UrlCredentials {
        let mut found = UrlCredentials::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let field = match &*name {
                "X-Amz-Credential" => &mut found.credential,
                "AWSAccessKeyId" => &mut found.access_key,
                "X-Amz-Security-Token" | "SecurityToken" => &mut found.session_token,
                _ => continue,
            };
            *field = Some(value.into_owned()).filter(|value| !value.is_empty());
        }
        found
    }

    pub(super) fn scope(&self) -> Option<CredentialScope<'_>> {
        CredentialScope::of_credential(self.credential.as_deref()?)
    }
}
