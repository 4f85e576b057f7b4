//! Clap value parsers that accept what people type, for the flags of every command. JSON arguments
//! from MCP and the console pass through them too.

use clap::builder::{
    EnumValueParser, PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser,
};
use clap::{Arg, Command, ValueEnum};
use danube_core::{Fault, Position, WallMs, choice, input};
use std::ffi::OsStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use danube_core::quantity::Unit;

/// Makes a parser of fixed values ignore case, `-` and `_`.
#[derive(Debug, Clone)]
pub struct AnySpelling<P>(pub(crate) P);

/// Returns a parser for the variants of `E`.
pub fn variant<E: ValueEnum + Send + Sync + 'static>() -> AnySpelling<EnumValueParser<E>> {
    AnySpelling(EnumValueParser::new())
}

/// Returns a parser that yields one of `names`.
pub fn one_of(names: impl Into<PossibleValuesParser>) -> AnySpelling<PossibleValuesParser> {
    AnySpelling(names.into())
}

impl<P: TypedValueParser> TypedValueParser for AnySpelling<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        let text = value.to_string_lossy();
        let mut choices = self.0.possible_values().into_iter().flatten();
        let found = choices
            .find(|listed| listed.get_name_and_aliases().any(|name| choice::matches(&text, name)));
        let value = found.as_ref().map_or(value, |found| OsStr::new(found.get_name()));
        self.0.parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Converts a quantity to a bare number, whose range another parser checks.
#[derive(Debug, Clone)]
pub struct Quantity<P> {
    unit: Unit,
    number: P,
}

/// Returns a parser for a bare number of `unit`, or a quantity with its own unit such as `2m`.
pub fn quantity<P>(unit: Unit, number: P) -> Quantity<P> {
    Quantity { unit, number }
}

fn is_bare_number(value: &OsStr) -> bool {
    value.to_string_lossy().parse::<i128>().is_ok()
}

impl<P: TypedValueParser> TypedValueParser for Quantity<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        if is_bare_number(value) {
            return self.number.parse_ref(command, argument, value);
        }
        let unit = self.unit;
        let convert = StringValueParser::new().try_map(move |text| unit.parse::<u64>(&text));
        let converted = convert.parse_ref(command, argument, value)?.to_string();
        self.number.parse_ref(command, argument, OsStr::new(&converted))
    }
}

/// Parses a positive duration, in which a bare number counts seconds.
#[derive(Debug, Clone)]
pub struct Timeout;

impl TypedValueParser for Timeout {
    type Value = Duration;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Duration, clap::Error> {
        let positive = quantity(Unit::Milliseconds, clap::value_parser!(u64).range(1..));
        if is_bare_number(value) {
            return positive.parse_ref(command, argument, value).map(Duration::from_secs);
        }
        let mut value = value.to_owned();
        if value.to_string_lossy().parse::<f64>().is_ok_and(f64::is_finite) {
            value.push("s");
        }
        positive.parse_ref(command, argument, &value).map(Duration::from_millis)
    }
}

/// Parses a position in a topic. Its flag needs `allow_hyphen_values`, for a time such as `-1h`.
///
/// # Errors
/// As [`input::position`].
pub fn position(text: &str) -> Result<Position, Fault> {
    input::position(text, Some(now()))
}

/// Returns this machine's time, from which relative times count.
pub(crate) fn now() -> WallMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
