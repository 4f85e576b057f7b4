//! Value parsers for arguments that take one of a fixed set of values.
//!
//! The canonical values are shown in help, shell completion, console forms and JSON Schemas. Other
//! spellings that the broker accepts are accepted too.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use danube_catalog::access::Permission;
use danube_catalog::security::PrincipalKind;
use danube_core::Intent;
use danube_core::intent::{INTENT_NAMES, Persistence, WalSyncMode};
use danube_core::policy::SubscriptionType;
use danube_core::schema::{Compatibility, JsonLevel, ProtobufLevel, SchemaType};
use danube_core::task::{STATES, has_ended};
use std::ffi::OsStr;

/// A clap value parser that lists canonical values and also accepts their alternative spellings.
#[derive(Debug, Clone)]
pub(crate) struct Words {
    known: PossibleValuesParser,
    takes: fn(&str) -> bool,
}

fn words<const N: usize>(known: [&'static str; N], takes: fn(&str) -> bool) -> Words {
    Words { known: known.into(), takes }
}

pub(crate) fn permission() -> Words {
    words(Permission::ALL.map(Permission::as_str), |text| Permission::parse(text).is_ok())
}

pub(crate) fn principal_type() -> Words {
    let known = PrincipalKind::ALL.map(PrincipalKind::as_str);
    words(known, |text| PrincipalKind::parse(text).is_ok())
}

pub(crate) fn task_state() -> Words {
    let unfinished = STATES.into_iter().filter(|state| !has_ended(state));
    Words { known: PossibleValuesParser::new(unfinished), takes: |_| false }
}

pub(crate) fn scope() -> Words {
    words(["cluster", "namespace", "topic"], |_| false)
}

pub(crate) fn intent() -> Words {
    words(INTENT_NAMES.map(|(_, name, _)| name), |text| Intent::parse(text).is_ok())
}

pub(crate) fn wal_sync_mode() -> Words {
    words(["async", "os_cache_flush", "fsync_batch"], |text| WalSyncMode::parse(text).is_ok())
}

pub(crate) fn persistence() -> Words {
    words(Persistence::CHOSEN.map(Persistence::as_str), |text| Persistence::parse(text).is_ok())
}

pub(crate) fn storage_mode() -> Words {
    words(["local", "cloud_tiered"], |_| false)
}

pub(crate) fn backend() -> Words {
    words(["s3", "gcs", "azblob", "filesystem"], |_| false)
}

pub(crate) fn subscription_type() -> Words {
    let known = ["exclusive", "shared", "failover", "key_shared"];
    words(known, |text| SubscriptionType::parse(text).is_ok())
}

pub(crate) fn schema_type() -> Words {
    let known = ["avro", "json_schema", "protobuf", "string", "number", "bytes"];
    words(known, |text| text.parse::<SchemaType>().is_ok())
}

pub(crate) fn avro_json() -> Words {
    words(["natural", "underlying", "spec"], |_| false)
}

pub(crate) fn compatibility() -> Words {
    words(["none", "backward", "forward", "full"], |text| text.parse::<Compatibility>().is_ok())
}

pub(crate) fn json_level() -> Words {
    words(["lenient", "strict"], |text| text.parse::<JsonLevel>().is_ok())
}

pub(crate) fn protobuf_level() -> Words {
    words(["wire", "json"], |text| text.parse::<ProtobufLevel>().is_ok())
}

impl TypedValueParser for Words {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        match value.to_str() {
            Some(text) if (self.takes)(text) => Ok(text.to_owned()),
            _ => self.known.parse_ref(command, argument, value),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.known.possible_values()
    }
}
