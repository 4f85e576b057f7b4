//! Reads a named profile from the AWS credentials and config files, and follows key rotation.

use super::s3::credential;
use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fmt, fs};

/// Age at which a profile is read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// AWS profile keys and the storage options that they map to.
const KEYS: [(&str, &str); 4] = [
    ("aws_access_key_id", "access_key"),
    ("aws_secret_access_key", "secret_key"),
    ("aws_session_token", "session_token"),
    ("region", "region"),
];

/// Paths of the files that define AWS profiles.
#[derive(Clone)]
pub(super) struct Files {
    credentials: PathBuf,
    config: PathBuf,
}

impl Files {
    pub(super) fn from_env() -> Files {
        let file = |variable: &str, usual: &str| {
            let usual = || PathBuf::from(env::var_os("HOME").unwrap_or_default()).join(usual);
            env::var_os(variable).map_or_else(usual, PathBuf::from)
        };
        Files {
            credentials: file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
            config: file("AWS_CONFIG_FILE", ".aws/config"),
        }
    }
}

/// A profile with the explicit storage options that override it.
struct Profile {
    name: String,
    files: Files,
    overrides: BTreeMap<String, String>,
}

impl Profile {
    fn options(&self) -> BTreeMap<String, String> {
        let read = |path: &PathBuf| fs::read_to_string(path).unwrap_or_default();
        let config = read(&self.files.config);
        let mut found = section(&config, &format!("profile {}", self.name));
        found.extend(section(&config, &self.name));
        found.extend(section(&read(&self.files.credentials), &self.name));
        if self.overrides.contains_key("access_key") {
            // A session token is valid only with its own keys.
            found.remove("session_token");
        }
        found.extend(self.overrides.clone());
        found
    }
}

/// Provides the current keys of an AWS profile.
pub(super) struct ProfileCredentials {
    profile: Arc<Profile>,
    region: Option<String>,
    /// The last complete credential, and when the files were last read.
    current: Mutex<(Arc<AwsCredential>, Instant)>,
}

impl ProfileCredentials {
    /// Reads the profile `name`.
    ///
    /// # Errors
    /// Fails if the profile has no access key. The message names the files searched and contains no
    /// secret.
    pub(super) fn read(
        name: &str,
        files: Files,
        overrides: &BTreeMap<String, String>,
    ) -> Result<ProfileCredentials, String> {
        let profile = Profile { name: name.to_owned(), files, overrides: overrides.clone() };
        let mut options = profile.options();
        let credential = credential(&options).ok_or_else(|| {
            format!(
                "profile `{}` has no access key in {} or {}",
                name.escape_debug(),
                profile.files.credentials.display(),
                profile.files.config.display()
            )
        })?;
        Ok(ProfileCredentials {
            profile: Arc::new(profile),
            region: options.remove("region"),
            current: Mutex::new((Arc::new(credential), Instant::now())),
        })
    }

    pub(super) fn region(&self) -> Option<&str> {
        self.region.as_deref()
    }
}

#[async_trait]
impl CredentialProvider for ProfileCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let is_due = {
            let (_, read_at) = &mut *self.current.lock();
            let is_due = read_at.elapsed() >= REFRESH_INTERVAL;
            *read_at = if is_due { Instant::now() } else { *read_at };
            is_due
        };
        if is_due {
            let profile = Arc::clone(&self.profile);
            let read = tokio::task::spawn_blocking(move || credential(&profile.options())).await;
            // A file that is being rewritten may have no keys. The previous ones then stay in use.
            if let Ok(Some(credential)) = read {
                self.current.lock().0 = Arc::new(credential);
            }
        }
        Ok(Arc::clone(&self.current.lock().0))
    }
}

impl fmt::Debug for ProfileCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ProfileCredentials").field(&self.profile.name).finish()
    }
}

/// Returns the storage options in section `[name]` of an INI file.
fn section(text: &str, name: &str) -> BTreeMap<String, String> {
    let mut in_section = false;
    let mut found = BTreeMap::new();
    for line in text.lines().map(str::trim) {
        if let Some(title) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            in_section = title.trim() == name;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| in_section) {
            let option = KEYS.iter().find(|(aws_key, _)| *aws_key == key.trim());
            found.extend(option.map(|(_, option)| ((*option).to_owned(), value.trim().to_owned())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_reads_only_its_own_section() {
        let text = "[default]\naws_access_key_id = no\n# aws_access_key_id = no\n[ logs ]\n\
                    aws_access_key_id=AKIA\naws_secret_access_key = a=b\noutput = json\n\
                    [other]\nregion = no\n";
        let found = section(text, "logs");
        let found: Vec<_> = found.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert_eq!(found, [("access_key", "AKIA"), ("secret_key", "a=b")]);
    }

    #[tokio::test]
    async fn rotated_keys_are_used_and_an_emptied_file_keeps_the_previous_ones() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files { credentials: dir.path().join("keys"), config: dir.path().join("none") };
        let read = || ProfileCredentials::read("logs", files.clone(), &BTreeMap::new());
        assert!(read().unwrap_err().contains("has no access key in"));
        let keys = |id| format!("[logs]\naws_access_key_id={id}\naws_secret_access_key=s\n");
        fs::write(&files.credentials, keys("OLD")).unwrap();
        let provider = read().unwrap();
        for (text, expected) in [(String::new(), "OLD"), (keys("NEW"), "NEW")] {
            fs::write(&files.credentials, text).unwrap();
            provider.current.lock().1 -= REFRESH_INTERVAL;
            assert_eq!(provider.get_credential().await.unwrap().key_id, expected);
        }
    }
}
