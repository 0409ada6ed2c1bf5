//! Writes the bytes of a *form*, the canonical encoding of a value.

/// Decides which differences between two values make their encodings differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    /// Only the content counts, by the rules in the docs of [`Fingerprint`](crate::message::Fingerprint).
    #[cfg(feature = "fingerprint")]
    Content,
    /// Everything that `Serialize` reveals counts, including the types of numbers and the names of types, which
    /// distinguish the variants of an untagged enum. The order of a list does not count, since the list may be a
    /// `HashSet`.
    #[cfg(feature = "replay")]
    Exact,
    /// The value is already encoded, and is passed through as bytes.
    Finished,
}

impl Rules {
    /// Whether these rules encode the names of types. Such rules also ignore the order of a list.
    pub(crate) fn tell_types(self) -> bool {
        match self {
            #[cfg(feature = "fingerprint")]
            Self::Content => false,
            #[cfg(feature = "replay")]
            Self::Exact => true,
            Self::Finished => false,
        }
    }
}

/// Appends the encoding of one value to `form`.
pub(crate) struct Writer<'f> {
    pub(crate) form: &'f mut Vec<u8>,
    pub(crate) rules: Rules,
}

impl Writer<'_> {
    /// Writes the value's type, if types matter.
    pub(crate) fn typed(&mut self, name: &str) {
        if self.rules.tell_types() {
            self.long(tag::TYPE, name.as_bytes());
        }
    }

    /// Writes a value of variable length: its tag, its length and its bytes.
    pub(crate) fn long(&mut self, tag: u8, bytes: &[u8]) {
        self.form.push(tag);
        // The cast loses nothing, because no platform has a `usize` of more than 64 bits.
        self.form.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
        self.form.extend_from_slice(bytes);
    }

    pub(crate) fn integer(mut self, type_name: &str, is_negative: bool, magnitude: u128) {
        self.typed(type_name);
        self.form.push(if is_negative { tag::NEGATIVE } else { tag::POSITIVE });
        self.form.extend_from_slice(&magnitude.to_be_bytes());
    }

    pub(crate) fn float(mut self, type_name: &str, float: f64) {
        self.typed(type_name);
        self.form.push(tag::FLOAT);
        let bits = if float.is_nan() { NAN } else { float.to_bits() };
        self.form.extend_from_slice(&bits.to_be_bytes());
    }

    /// Begins an enum variant, which is encoded as a map with one entry. The caller then writes the variant's content
    /// and the `END` tag.
    pub(crate) fn variant(&mut self, type_name: &str, variant: &str) {
        self.typed(type_name);
        self.form.push(tag::MAP);
        self.long(tag::TEXT, variant.as_bytes());
    }

    /// Returns a writer for one nested value, and leaves this writer usable for the values after it.
    pub(crate) fn next(&mut self) -> Writer<'_> {
        Writer {
            form: self.form,
            rules: self.rules,
        }
    }
}

/// The first byte of each encoded value, which says what kind of value follows. Fingerprints are stored, so the meaning
/// of a tag must never change.
pub(crate) mod tag {
    /// The end of a list or a map.
    pub(crate) const END: u8 = 0;
    /// `None`, and also the unit type, because JSON has one `null` for both.
    pub(crate) const NONE: u8 = 1;
    /// Marks `Some`, but only if its content starts with `NONE` or `SOME`. So `Some(5)` equals `5`, while `Some(None)`
    /// differs from `None`.
    pub(crate) const SOME: u8 = 2;
    pub(crate) const FALSE: u8 = 3;
    pub(crate) const TRUE: u8 = 4;
    /// Followed by the magnitude: 16 bytes, big-endian.
    pub(crate) const POSITIVE: u8 = 5;
    /// Followed by the magnitude without its sign, as for `POSITIVE`.
    pub(crate) const NEGATIVE: u8 = 6;
    /// Followed by the 8 bytes of a double, big-endian.
    pub(crate) const FLOAT: u8 = 7;
    /// A number that fits no integer or float. Followed by 8 bytes of length, and by its digits, `e` and its exponent
    /// as text.
    pub(crate) const DIGITS: u8 = 8;
    pub(crate) const TEXT: u8 = 9;
    pub(crate) const BYTES: u8 = 10;
    pub(crate) const LIST: u8 = 11;
    pub(crate) const MAP: u8 = 12;
    /// Under [`Rules::Exact`](super::super::Rules::Exact) only; followed by the name of a type.
    pub(crate) const TYPE: u8 = 13;
}

/// The bits written for every NaN, since the bits of a NaN differ between processors.
const NAN: u64 = 0x7ff8_0000_0000_0000;

/// The size of the tag and the length before a text or bytes.
pub(crate) const HEAD: usize = 1 + size_of::<u64>();
