//! Validates one Avro binary datum without building a value from it.

use super::{AvroKind, AvroSchema, TypeId};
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

/// A read position in an Avro payload, with the remaining work and depth budgets.
pub(super) struct DatumCursor<'a> {
    schema: &'a AvroSchema,
    pub(super) rest: &'a [u8],
    pub(super) work_left: u64,
    depth_left: u32,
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

    fn datum(&mut self, of: TypeId) -> Result<(), PayloadFault> {
        self.spend()?;
        match &self.schema.type_of(of).kind {
            AvroKind::Null => Ok(()),
            AvroKind::Boolean => self.boolean().map(drop),
            AvroKind::Int => self.int().map(drop),
            AvroKind::Long => self.long().map(drop),
            AvroKind::Float => self.take(4).map(drop),
            AvroKind::Double => self.take(8).map(drop),
            AvroKind::Bytes => self.bytes().map(drop),
            AvroKind::String => {
                let text = self.bytes()?;
                std::str::from_utf8(text)
                    .map(drop)
                    .map_err(|_| PayloadFault::new("", "string is not UTF-8"))
            }
            AvroKind::Fixed { size, .. } => self.take(*size).map(drop),
            AvroKind::Enum { symbols, .. } => {
                let at = self.int()?;
                match usize::try_from(at) {
                    Ok(at) if at < symbols.len() => Ok(()),
                    _ => Err(PayloadFault::new(
                        "",
                        format!("enum index `{at}` is not below {}", symbols.len()),
                    )),
                }
            }
            AvroKind::Union(branches) => {
                let at = self.long()?;
                match usize::try_from(at).ok().and_then(|at| branches.get(at)) {
                    Some(branch) => self.nested_datum(*branch),
                    None => Err(PayloadFault::new(
                        "",
                        format!("union index `{at}` is not below {}", branches.len()),
                    )),
                }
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

    fn nested_datum(&mut self, of: TypeId) -> Result<(), PayloadFault> {
        self.enter()?;
        let done = self.datum(of);
        self.leave();
        done
    }

    /// Counts one value against the payload's validation step limit; fails when the limit is
    /// reached.
    pub(super) fn spend(&mut self) -> Result<(), PayloadFault> {
        self.work_left = self.work_left.checked_sub(1).ok_or_else(|| {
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
