//! Validates one Avro binary datum without building a value from it.

use super::{AvroKind, AvroSchema, LogicalType, TypeId};
use crate::error::PayloadFault;
use crate::limits::PayloadLimits;

/// Checks that the whole payload is exactly one datum of the schema's root type.
pub(super) fn validate(
    schema: &AvroSchema,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Result<(), PayloadFault> {
    let mut walk = DatumCursor::new(schema, payload, limits);
    walk.root()?;
    match walk.rest.len() {
        0 => Ok(()),
        left => Err(PayloadFault::new("", format!("{left} bytes are left over after the datum"))),
    }
}

/// Returns the first value of a valid datum that is outside the range of its logical type.
pub(super) fn first_out_of_range(
    schema: &AvroSchema,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Option<PayloadFault> {
    let mut walk = DatumCursor { checks_ranges: true, ..DatumCursor::new(schema, payload, limits) };
    walk.root().err().filter(|_| validate(schema, payload, limits).is_ok())
}

/// A read position in an Avro payload, with the remaining work and depth budgets.
pub(super) struct DatumCursor<'a> {
    schema: &'a AvroSchema,
    pub(super) rest: &'a [u8],
    pub(super) work_left: u64,
    depth_left: u32,
    /// Whether a value outside the range of its logical type is a fault.
    checks_ranges: bool,
}

impl<'a> DatumCursor<'a> {
    pub(super) fn new(
        schema: &'a AvroSchema,
        payload: &'a [u8],
        limits: &PayloadLimits,
    ) -> DatumCursor<'a> {
        DatumCursor {
            schema,
            rest: payload,
            work_left: limits.work_max,
            depth_left: limits.depth_max,
            checks_ranges: false,
        }
    }

    /// Validates one datum of the schema's root type.
    pub(super) fn root(&mut self) -> Result<(), PayloadFault> {
        self.datum(self.schema.root).map_err(|fault| {
            match &self.schema.type_of(self.schema.root).kind {
                AvroKind::Record { name, .. } => fault.with_path_prefix(name.simple()),
                _ => fault,
            }
        })
    }

    pub(super) fn datum(&mut self, of: TypeId) -> Result<(), PayloadFault> {
        self.spend()?;
        let of = self.schema.type_of(of);
        let logical = of.logical.filter(|_| self.checks_ranges);
        match &of.kind {
            AvroKind::Null => Ok(()),
            AvroKind::Boolean => self.boolean().map(drop),
            AvroKind::Int => check_number(logical, self.int()?.into()),
            AvroKind::Long => check_number(logical, self.long()?),
            AvroKind::Float => self.take(4).map(drop),
            AvroKind::Double => self.take(8).map(drop),
            AvroKind::Bytes => check_bytes(logical, self.bytes()?),
            AvroKind::String => {
                let text = std::str::from_utf8(self.bytes()?)
                    .map_err(|_| PayloadFault::new("", "string is not UTF-8"))?;
                logical.map_or(Ok(()), |logical| logical.check_text(text))
            }
            AvroKind::Fixed { size, .. } => check_bytes(logical, self.take(*size)?),
            AvroKind::Enum { symbols, .. } => self.symbol_index(symbols).map(drop),
            AvroKind::Union(branches) => {
                let branch = self.branch(branches)?;
                self.nested_datum(branch)
            }
            AvroKind::Array(items) => self.blocks(|walk| {
                walk.nested_datum(*items).map_err(|fault| fault.with_path_prefix("[]"))
            }),
            AvroKind::Map(values) => self.blocks(|walk| {
                let key = walk.bytes()?;
                if std::str::from_utf8(key).is_err() {
                    return Err(PayloadFault::new("{}", "map key is not UTF-8"));
                }
                walk.nested_datum(*values).map_err(|fault| fault.with_path_prefix("{}"))
            }),
            AvroKind::Record { fields, .. } => {
                for field in fields {
                    self.nested_datum(field.of).map_err(|fault| {
                        fault.with_path_prefix(&field.name).with_path_prefix(".")
                    })?;
                }
                Ok(())
            }
        }
    }

    pub(super) fn nested_datum(&mut self, of: TypeId) -> Result<(), PayloadFault> {
        self.enter()?;
        let done = self.datum(of);
        self.leave();
        done
    }

    /// Counts one value against the payload's validation step limit; fails when the limit is
    /// reached.
    pub(super) fn spend(&mut self) -> Result<(), PayloadFault> {
        self.spend_many(1)
    }

    pub(super) fn spend_many(&mut self, steps: usize) -> Result<(), PayloadFault> {
        self.work_left = self.work_left.checked_sub(steps as u64).ok_or_else(|| {
            PayloadFault::new("", "takes more work to check than the limit allows")
        })?;
        Ok(())
    }

    /// Enters a nesting level, failing at the depth limit. Pair each call with
    /// [`DatumCursor::leave`].
    pub(super) fn enter(&mut self) -> Result<(), PayloadFault> {
        self.depth_left = self
            .depth_left
            .checked_sub(1)
            .ok_or_else(|| PayloadFault::new("", "is nested deeper than the limit allows"))?;
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.depth_left += 1;
    }

    pub(super) fn boolean(&mut self) -> Result<bool, PayloadFault> {
        match self.take(1)?[0] {
            0 => Ok(false),
            1 => Ok(true),
            byte => Err(PayloadFault::new("", format!("boolean is `{byte}`, not 0 or 1"))),
        }
    }

    /// Reads an enum value as an index into `symbols`.
    pub(super) fn symbol_index(&mut self, symbols: &[String]) -> Result<usize, PayloadFault> {
        let at = self.int()?;
        usize::try_from(at).ok().filter(|at| *at < symbols.len()).ok_or_else(|| {
            PayloadFault::new("", format!("enum index `{at}` is not below {}", symbols.len()))
        })
    }

    /// Reads the index of a union value, and returns the type of that branch.
    pub(super) fn branch(&mut self, branches: &[TypeId]) -> Result<TypeId, PayloadFault> {
        let at = self.long()?;
        usize::try_from(at).ok().and_then(|at| branches.get(at)).copied().ok_or_else(|| {
            PayloadFault::new("", format!("union index `{at}` is not below {}", branches.len()))
        })
    }

    /// Reads the header of a block of an array or map, and returns its number of items. The
    /// optional byte size is ignored, because it is needed only to skip the block.
    pub(super) fn block_count(&mut self) -> Result<u64, PayloadFault> {
        let count = self.long()?;
        if count < 0 {
            self.long()?;
        }
        Ok(count.unsigned_abs())
    }

    /// Reads the blocks of an Avro array or map up to the terminating empty block. The step limit
    /// stops a payload that declares a huge number of zero-byte items.
    fn blocks(
        &mut self,
        mut item: impl FnMut(&mut DatumCursor<'a>) -> Result<(), PayloadFault>,
    ) -> Result<(), PayloadFault> {
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
            }
            let mut block_end = None;
            if count < 0 {
                let size = self.long()?;
                let size = usize::try_from(size).ok().filter(|size| *size <= self.rest.len());
                let Some(size) = size else {
                    return Err(PayloadFault::new("", "block is longer than the payload"));
                };
                block_end = Some(self.rest.len() - size);
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
            if block_end.is_some_and(|end| end != self.rest.len()) {
                return Err(PayloadFault::new("", "block size does not match its header"));
            }
        }
    }

    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], PayloadFault> {
        let Some((head, rest)) = self.rest.split_at_checked(len) else {
            return Err(PayloadFault::new(
                "",
                format!("needs {len} bytes, the payload has {} left", self.rest.len()),
            ));
        };
        self.rest = rest;
        Ok(head)
    }

    /// Reads a length-prefixed byte string.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], PayloadFault> {
        let len = self.long()?;
        let len = usize::try_from(len)
            .map_err(|_| PayloadFault::new("", format!("length `{len}` is negative")))?;
        self.take(len)
    }

    pub(super) fn int(&mut self) -> Result<i32, PayloadFault> {
        let number = self.long()?;
        i32::try_from(number)
            .map_err(|_| PayloadFault::new("", format!("int `{number}` has more than 32 bits")))
    }

    pub(super) fn long(&mut self) -> Result<i64, PayloadFault> {
        read_long(&mut self.rest)
    }
}

fn check_number(logical: Option<LogicalType>, number: i64) -> Result<(), PayloadFault> {
    logical.map_or(Ok(()), |logical| logical.check_number(number))
}

fn check_bytes(logical: Option<LogicalType>, bytes: &[u8]) -> Result<(), PayloadFault> {
    logical.map_or(Ok(()), |logical| logical.check_bytes(bytes))
}

/// Reads a zigzag varint from the front of `bytes`.
pub(super) fn read_long(bytes: &mut &[u8]) -> Result<i64, PayloadFault> {
    let mut raw = 0_u64;
    for shift in (0..70).step_by(7) {
        let Some(&byte) = bytes.split_off_first() else {
            return Err(PayloadFault::new("", "needs 1 bytes, the payload has 0 left"));
        };
        if shift == 63 && byte > 1 {
            break;
        }
        raw |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed());
        }
    }
    Err(PayloadFault::new("", "variable-length number has more than 64 bits"))
}
