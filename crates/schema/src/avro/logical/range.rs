//! Finds values that their underlying Avro type allows, but their logical type does not. They are
//! valid data, which a reader that converts logical types may fail to decode.

use super::time::{NANOS_PER_DAY, is_in_common_years};
use super::{LogicalType, decimal, parse_uuid};
use crate::error::{PayloadFault, excerpt};

impl LogicalType {
    pub(in crate::avro) fn check_number(self, number: i64) -> Result<(), PayloadFault> {
        let count = i128::from(number);
        let is_in_range = match self {
            LogicalType::Time(unit) => (0..NANOS_PER_DAY).contains(&(count * unit.nanos())),
            LogicalType::Date => is_in_common_years(count * NANOS_PER_DAY),
            LogicalType::Timestamp(unit) | LogicalType::LocalTimestamp(unit) => {
                is_in_common_years(count * unit.nanos())
            }
            _ => true,
        };
        if is_in_range {
            return Ok(());
        }
        let range = match self {
            LogicalType::Time(_) => "the 24 hours after midnight",
            _ => "the years 1 to 9999",
        };
        Err(self.out_of_range(&format!("`{number}` is outside {range}")))
    }

    pub(in crate::avro) fn check_bytes(self, bytes: &[u8]) -> Result<(), PayloadFault> {
        match self {
            LogicalType::Decimal(of) if !decimal::fits(bytes, of) => {
                Err(self.out_of_range(&format!("has more than {} digits", of.precision)))
            }
            LogicalType::BigDecimal if decimal::show_big(bytes).is_none() => {
                Err(self.out_of_range("is not an unscaled value followed by a scale"))
            }
            _ => Ok(()),
        }
    }

    pub(in crate::avro) fn check_text(self, text: &str) -> Result<(), PayloadFault> {
        if self == LogicalType::Uuid && parse_uuid(text).is_none() {
            return Err(self.out_of_range(&format!("`{}` is not a UUID", excerpt(text))));
        }
        Ok(())
    }

    fn out_of_range(self, why: &str) -> PayloadFault {
        PayloadFault::new("", format!("{why}, so some readers cannot decode it; give {self}"))
    }
}
