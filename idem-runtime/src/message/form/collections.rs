//! Encodes lists, maps and structs, which serde passes one element at a time.

use serde::Serialize;
use serde::ser::{
    Error as _, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};

use crate::message::form::number;
use crate::message::form::writer::{HEAD, Writer, tag};
use crate::message::form::{Unserializable, encode};

/// Whether the order of a list matters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// The order always matters, as in a tuple.
    AsWritten,
    /// The writer's rules decide whether the order matters.
    OfTheRules,
}

/// Encodes a list. A closing `END` tag keeps its encoding from being a prefix of a longer list's.
pub(crate) struct List<'f> {
    writer: Writer<'f>,
    /// If the order does not matter, the encoded elements, which are collected here and sorted at the end.
    unordered: Option<Vec<Vec<u8>>>,
    in_a_variant: bool,
}

impl<'f> List<'f> {
    pub(crate) fn new(writer: Writer<'f>, order: Order) -> Self {
        let is_unordered = order == Order::OfTheRules && writer.rules.tell_types();
        writer.form.push(tag::LIST);
        Self {
            writer,
            unordered: if is_unordered { Some(Vec::new()) } else { None },
            in_a_variant: false,
        }
    }

    /// Marks the list as a variant's content: its end also ends the variant.
    pub(crate) fn in_a_variant(mut self) -> Self {
        self.in_a_variant = true;
        self
    }

    fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unserializable> {
        match &mut self.unordered {
            None => value.serialize(self.writer.next()),
            Some(elements) => {
                elements.push(encode(value, self.writer.rules)?);
                Ok(())
            }
        }
    }

    fn finish(self) {
        let form = self.writer.form;
        if let Some(mut elements) = self.unordered {
            elements.sort_unstable();
            form.extend(elements.into_iter().flatten());
        }
        form.push(tag::END);
        if self.in_a_variant {
            form.push(tag::END);
        }
    }
}

/// Encodes a map, with its entries sorted by their encoded keys. Duplicate keys are kept, in the order in which they
/// were written.
pub(crate) struct Map<'f> {
    writer: Writer<'f>,
    entries: Vec<(Vec<u8>, Vec<u8>)>,
    key: Option<Vec<u8>>,
    in_a_variant: bool,
}

impl<'f> Map<'f> {
    pub(crate) fn new(writer: Writer<'f>) -> Self {
        writer.form.push(tag::MAP);
        Self {
            writer,
            entries: Vec::new(),
            key: None,
            in_a_variant: false,
        }
    }

    /// Marks the map as a variant's content: its end also ends the variant.
    pub(crate) fn in_a_variant(mut self) -> Self {
        self.in_a_variant = true;
        self
    }

    fn finish(mut self) {
        self.entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let form = self.writer.form;
        for (key, value) in self.entries {
            form.extend(key);
            form.extend(value);
        }
        form.push(tag::END);
        if self.in_a_variant {
            form.push(tag::END);
        }
    }
}

impl SerializeMap for Map<'_> {
    type Ok = ();
    type Error = Unserializable;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Unserializable> {
        self.key = Some(encode(key, self.writer.rules)?);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unserializable> {
        let key = self.key.take();
        let key = key.ok_or_else(|| Unserializable::custom("a map has a value without a key"))?;
        self.entries.push((key, encode(value, self.writer.rules)?));
        Ok(())
    }

    fn end(self) -> Result<(), Unserializable> {
        self.finish();
        Ok(())
    }
}

/// Encodes the named fields of a struct or of a struct variant.
pub(crate) enum Fields<'f> {
    Map(Map<'f>),
    /// A number of `serde_json`, whose only field is its text.
    Number(Writer<'f>),
}

impl Fields<'_> {
    fn push<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Unserializable> {
        match self {
            Self::Map(map) => map.serialize_entry(name, value),
            Self::Number(writer) => {
                let form = encode(value, writer.rules)?;
                let text = form.get(HEAD..).and_then(|text| str::from_utf8(text).ok());
                let text = text.ok_or_else(|| Unserializable::custom("a number is no text"))?;
                number::write(writer.next(), text);
                Ok(())
            }
        }
    }

    fn finish(self) {
        if let Self::Map(map) = self {
            map.finish();
        }
    }
}

macro_rules! elements {
    ($($kind:ident $push:ident)*) => {$(
        impl $kind for List<'_> {
            type Ok = ();
            type Error = Unserializable;

            fn $push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unserializable> {
                self.push(value)
            }

            fn end(self) -> Result<(), Unserializable> {
                self.finish();
                Ok(())
            }
        }
    )*};
}

elements! {
    SerializeSeq serialize_element
    SerializeTuple serialize_element
    SerializeTupleStruct serialize_field
    SerializeTupleVariant serialize_field
}

macro_rules! fields {
    ($($kind:ident)*) => {$(
        /// Fields that serde skips are not encoded.
        impl $kind for Fields<'_> {
            type Ok = ();
            type Error = Unserializable;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Unserializable> {
                self.push(name, value)
            }

            fn end(self) -> Result<(), Unserializable> {
                self.finish();
                Ok(())
            }
        }
    )*};
}

fields! { SerializeStruct SerializeStructVariant }
