//! Reads a named profile from the AWS credentials and config files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs};

/// AWS profile keys and the storage options that they map to.
const KEYS: [(&str, &str); 4] = [
    ("aws_access_key_id", "access_key"),
    ("aws_secret_access_key", "secret_key"),
    ("aws_session_token", "session_token"),
    ("region", "region"),
];

/// Returns the storage options defined by the AWS profile `name`.
///
/// # Errors
/// Fails if the profile has no access key. The message names the files searched and contains no
/// secret.
pub(super) fn options(name: &str) -> Result<BTreeMap<String, String>, String> {
    let file = |variable: &str, usual: &str| {
        let usual = || PathBuf::from(env::var_os("HOME").unwrap_or_default()).join(usual);
        env::var_os(variable).map_or_else(usual, PathBuf::from)
    };
    let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
    let config = file("AWS_CONFIG_FILE", ".aws/config");
    let read = |path: &PathBuf| fs::read_to_string(path).unwrap_or_default();
    let mut found = section(&read(&config), &format!("profile {name}"));
    found.extend(section(&read(&config), name));
    found.extend(section(&read(&credentials), name));
    if found.contains_key("access_key") && found.contains_key("secret_key") {
        return Ok(found);
    }
    Err(format!(
        "profile `{}` has no access key in {} or {}",
        name.escape_debug(),
        credentials.display(),
        config.display()
    ))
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
                    aws_access_key_id=AKIA\naws_secret_access_key = a=b\noutput = json\n[other]\nregion = no\n";
        let found = section(text, "logs");
        let found: Vec<_> = found.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert_eq!(found, [("access_key", "AKIA"), ("secret_key", "a=b")]);
        assert!(options("there is none").expect_err("no such profile").contains("credentials"));
    }
}
