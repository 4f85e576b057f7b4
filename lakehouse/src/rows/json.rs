//! Reads values from JSON text without building a tree, so numbers keep all their digits.

use super::scalars;
use super::shape::Scalar;
use super::value::{Cell, EachEntry, EachItem, Fit, Misfit, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// One valid JSON value, without white space around it.
pub(super) struct Text<'a>(pub(super) &'a str);

impl Text<'_> {
    fn string(&self) -> Option<Cow<'_, str>> {
        let inner = self.0.strip_prefix('"')?.strip_suffix('"')?;
        if inner.contains('\\') {
            return serde_json::from_str(self.0).ok().map(Cow::Owned);
        }
        Some(inner.into())
    }

    fn cell(&self, of: Scalar, is_lossy: &mut bool) -> Option<Cell<'_>> {
        match of {
            Scalar::Boolean => self.0.parse().ok().map(Cell::Boolean),
            Scalar::Long => scalars::long(self.0),
            Scalar::Double => scalars::double(self.0, is_lossy),
            Scalar::Decimal { precision, scale } => scalars::decimal(self.0, precision, scale),
            Scalar::String => Some(match self.string()? {
                Cow::Borrowed(text) => Cell::text(text),
                Cow::Owned(text) => Cell::string(text),
            }),
            Scalar::Binary => Some(Cell::Bytes(STANDARD.decode(&*self.string()?).ok()?.into())),
            Scalar::Date => scalars::date(&self.string()?),
            Scalar::Timestamp => scalars::timestamp(&self.string()?, is_lossy),
            Scalar::Json => Some(Cell::text(self.0)),
        }
    }
}

impl Value for Text<'_> {
    fn is_null(&self) -> bool {
        self.0 == "null"
    }

    fn scalar(&self, of: Scalar, is_lossy: &mut bool) -> Fit<Cell<'_>> {
        self.cell(of, is_lossy).ok_or_else(|| Misfit::not_a(of))
    }

    fn entries(&self, each: EachEntry<'_>) -> Fit {
        Deserializer::from_str(self.0).deserialize_map(Members(each)).map_err(Misfit::new)?
    }

    fn items(&self, each: EachItem<'_>) -> Fit {
        Deserializer::from_str(self.0).deserialize_seq(Items(each)).map_err(Misfit::new)?
    }
}

#[derive(serde::Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

struct Members<'a>(EachEntry<'a>);

impl<'de> Visitor<'de> for Members<'_> {
    type Value = Fit;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Fit, A::Error> {
        while let Some((key, value)) = members.next_entry::<Key<'_>, &RawValue>()? {
            if let Err(misfit) = (self.0)(&key.0, &Text(value.get())) {
                while members.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                return Ok(Err(misfit));
            }
        }
        Ok(Ok(()))
    }
}

struct Items<'a>(EachItem<'a>);

impl<'de> Visitor<'de> for Items<'_> {
    type Value = Fit;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Fit, A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            if let Err(misfit) = (self.0)(&Text(item.get())) {
                while items.next_element::<IgnoredAny>()?.is_some() {}
                return Ok(Err(misfit));
            }
        }
        Ok(Ok(()))
    }
}
