//! The serde `Serializer` that writes a value's canonical encoding, its *form*.

use serde::{Serialize, Serializer};

use crate::message::form::collections::{Fields, List, Map, Order};
use crate::message::form::number;
use crate::message::form::writer::{HEAD, Rules, Writer, tag};
use crate::message::form::{PART, Unserializable, encode};

macro_rules! integers {
    (unsigned $($name:ident $unsigned:ident)*; signed $($other:ident $signed:ident)*) => {
        $(fn $name(self, number: $unsigned) -> Result<(), Unserializable> {
            self.integer(stringify!($unsigned), false, u128::from(number));
            Ok(())
        })*
        $(fn $other(self, number: $signed) -> Result<(), Unserializable> {
            let magnitude = i128::from(number).unsigned_abs();
            self.integer(stringify!($signed), number < 0, magnitude);
            Ok(())
        })*
    };
}

impl<'f> Serializer for Writer<'f> {
    type Ok = ();
    type Error = Unserializable;
    type SerializeSeq = List<'f>;
    type SerializeTuple = List<'f>;
    type SerializeTupleStruct = List<'f>;
    type SerializeTupleVariant = List<'f>;
    type SerializeMap = Map<'f>;
    type SerializeStruct = Fields<'f>;
    type SerializeStructVariant = Fields<'f>;

    integers! {
        unsigned serialize_u8 u8 serialize_u16 u16 serialize_u32 u32 serialize_u64 u64 serialize_u128 u128;
        signed serialize_i8 i8 serialize_i16 i16 serialize_i32 i32 serialize_i64 i64 serialize_i128 i128
    }

    fn is_human_readable(&self) -> bool {
        self.rules != Rules::Finished
    }

    fn serialize_bool(self, value: bool) -> Result<(), Unserializable> {
        self.form.push(if value { tag::TRUE } else { tag::FALSE });
        Ok(())
    }

    /// Every `f32` is exactly representable as an `f64`.
    fn serialize_f32(self, value: f32) -> Result<(), Unserializable> {
        self.float("f32", f64::from(value));
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Unserializable> {
        self.float("f64", value);
        Ok(())
    }

    fn serialize_char(mut self, value: char) -> Result<(), Unserializable> {
        self.typed("char");
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(mut self, value: &str) -> Result<(), Unserializable> {
        self.long(tag::TEXT, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(mut self, value: &[u8]) -> Result<(), Unserializable> {
        self.long(tag::BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Unserializable> {
        self.form.push(tag::NONE);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<(), Unserializable> {
        self.typed("Some");
        let start = self.form.len();
        value.serialize(self.next())?;
        // `Some(x)` is encoded as `x`. Add a tag only where that would confuse it with `None`, as in `Some(None)`.
        if let Some(&(tag::NONE | tag::SOME)) = self.form.get(start) {
            self.form.insert(start, tag::SOME);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Unserializable> {
        self.serialize_none()
    }

    fn serialize_unit_struct(mut self, name: &'static str) -> Result<(), Unserializable> {
        self.typed(name);
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        mut self,
        name: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<(), Unserializable> {
        self.typed(name);
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Unserializable> {
        // A `Part` is already encoded, so copy its bytes, without the tag and the length that were put before them.
        if name == PART {
            let bytes = encode(value, Rules::Finished)?;
            self.form.extend(bytes.into_iter().skip(HEAD));
            return Ok(());
        }
        self.typed(name);
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Unserializable> {
        self.variant(name, variant);
        value.serialize(self.next())?;
        self.form.push(tag::END);
        Ok(())
    }

    fn serialize_seq(mut self, _: Option<usize>) -> Result<List<'f>, Unserializable> {
        self.typed("list");
        Ok(List::new(self, Order::OfTheRules))
    }

    fn serialize_tuple(self, _: usize) -> Result<List<'f>, Unserializable> {
        Ok(List::new(self, Order::AsWritten))
    }

    fn serialize_tuple_struct(mut self, name: &'static str, len: usize) -> Result<List<'f>, Unserializable> {
        self.typed(name);
        self.serialize_tuple(len)
    }

    fn serialize_tuple_variant(
        mut self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<List<'f>, Unserializable> {
        self.variant(name, variant);
        Ok(self.serialize_tuple(len)?.in_a_variant())
    }

    fn serialize_map(mut self, _: Option<usize>) -> Result<Map<'f>, Unserializable> {
        self.typed("map");
        Ok(Map::new(self))
    }

    fn serialize_struct(mut self, name: &'static str, _: usize) -> Result<Fields<'f>, Unserializable> {
        if name == number::NAME {
            return Ok(Fields::Number(self));
        }
        self.typed(name);
        Ok(Fields::Map(Map::new(self)))
    }

    fn serialize_struct_variant(
        mut self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'f>, Unserializable> {
        self.variant(name, variant);
        Ok(Fields::Map(Map::new(self).in_a_variant()))
    }
}
