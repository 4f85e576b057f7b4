//! Value parsers for arguments that take one of a fixed set of values.
//!
//! The canonical values are shown in help, shell completion, console forms and JSON Schemas. Other
//! spellings that the broker accepts are accepted too.

use crate::flags::AnySpelling;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use danube_catalog::access::Permission;
use danube_catalog::security::PrincipalKind;
use danube_core::Intent;
use danube_core::intent::{INTENT_NAMES, Persistence, WalSyncMode};
use danube_core::policy::SubscriptionType;
use danube_core::schema::{Compatibility, JsonLevel, ProtobufLevel, SchemaType};
use danube_core::task::StateFilter;
use std::ffi::OsStr;

/// A clap value parser that lists canonical values and also accepts their alternative spellings.
#[derive(Debug, Clone)]
pub(crate) struct ChoiceParser {
    canonical: PossibleValuesParser,
    accepts: fn(&str) -> bool,
}

fn choice_parser<const N: usize>(
    canonical: [&'static str; N],
    accepts: fn(&str) -> bool,
) -> ChoiceParser {
    ChoiceParser { canonical: canonical.into(), accepts }
}

pub(crate) fn permission() -> ChoiceParser {
    choice_parser(Permission::ALL.map(Permission::as_str), |text| Permission::parse(text).is_ok())
}

pub(crate) fn principal_type() -> ChoiceParser {
    let canonical = PrincipalKind::ALL.map(PrincipalKind::as_str);
    choice_parser(canonical, |text| PrincipalKind::parse(text).is_ok())
}

pub(crate) fn task_state() -> ChoiceParser {
    let states = StateFilter::named().map(StateFilter::as_str);
    ChoiceParser { canonical: PossibleValuesParser::new(states), accepts: |_| false }
}

pub(crate) fn scope() -> ChoiceParser {
    choice_parser(["cluster", "namespace", "topic"], |_| false)
}

pub(crate) fn intent() -> ChoiceParser {
    choice_parser(INTENT_NAMES.map(|(_, name, _)| name), |text| Intent::parse(text).is_ok())
}

pub(crate) fn wal_sync_mode() -> ChoiceParser {
    choice_parser(["async", "os_cache_flush", "fsync_batch"], |text| {
        WalSyncMode::parse(text).is_ok()
    })
}

pub(crate) fn persistence() -> ChoiceParser {
    choice_parser(Persistence::SELECTABLE.map(Persistence::as_str), |text| {
        Persistence::parse(text).is_ok()
    })
}

pub(crate) fn storage_mode() -> ChoiceParser {
    choice_parser(["local", "cloud_tiered"], |_| false)
}

pub(crate) fn backend() -> ChoiceParser {
    choice_parser(["s3", "gcs", "azblob", "filesystem"], |_| false)
}

pub(crate) fn subscription_type() -> ChoiceParser {
    let canonical = ["exclusive", "shared", "failover", "key_shared"];
    choice_parser(canonical, |text| SubscriptionType::parse(text).is_ok())
}

pub(crate) fn schema_type() -> ChoiceParser {
    let canonical = ["avro", "json_schema", "protobuf", "string", "number", "bytes"];
    choice_parser(canonical, |text| text.parse::<SchemaType>().is_ok())
}

pub(crate) fn avro_json() -> ChoiceParser {
    choice_parser(["natural", "underlying", "spec"], |_| false)
}

pub(crate) fn compatibility() -> ChoiceParser {
    choice_parser(["none", "backward", "forward", "full"], |text| {
        text.parse::<Compatibility>().is_ok()
    })
}

pub(crate) fn json_level() -> ChoiceParser {
    choice_parser(["lenient", "strict"], |text| text.parse::<JsonLevel>().is_ok())
}

pub(crate) fn protobuf_level() -> ChoiceParser {
    choice_parser(["wire", "json"], |text| text.parse::<ProtobufLevel>().is_ok())
}

impl TypedValueParser for ChoiceParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let listed = AnySpelling(self.canonical.clone()).parse_ref(command, argument, value);
        listed.or_else(|error| {
            value.to_str().filter(|text| (self.accepts)(text)).map(str::to_owned).ok_or(error)
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.canonical.possible_values()
    }
}
