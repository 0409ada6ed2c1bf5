//! Reads the day from ids that begin with their creation time in milliseconds: UUIDv7 and ULID.

use crate::message::time::day::{Day, InvalidTime};

/// Reads the day from a UUIDv7, which has 48 bits of time followed by four bits of version. See
/// <https://www.rfc-editor.org/rfc/rfc9562#name-uuid-version-7>.
pub(crate) fn from_uuid(uuid: u128) -> Result<Day, InvalidTime> {
    if (uuid >> 76) & 0xf != 7 {
        return Err(InvalidTime::NoTime);
    }
    from_millis(uuid >> 80)
}

/// Reads the day from the text of a ULID, or of a UUIDv7 with or without hyphens. The length tells which it is.
pub(crate) fn from_text(text: &str) -> Result<Day, InvalidTime> {
    match text.len() {
        26 => from_ulid(text),
        32 | 36 => {
            let digits = text.replace('-', "");
            let is_uuid = digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit());
            match u128::from_str_radix(&digits, 16) {
                Ok(uuid) if is_uuid => from_uuid(uuid),
                _ => Err(InvalidTime::NoTime),
            }
        }
        _ => Err(InvalidTime::NoTime),
    }
}

/// Reads the day from a ULID, which has 26 characters of five bits each. The first ten are the time, and the first
/// character holds only three bits. See <https://github.com/ulid/spec>.
fn from_ulid(text: &str) -> Result<Day, InvalidTime> {
    const ALPHABET: &str = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let mut millis = 0;
    for (index, c) in text.chars().enumerate() {
        let value = ALPHABET.find(c.to_ascii_uppercase());
        let value = value.filter(|value| index > 0 || *value < 8);
        let value = value.ok_or(InvalidTime::NoTime)?;
        if index < 10 {
            millis = millis * 32 + value as u128;
        }
    }
    from_millis(millis)
}

fn from_millis(millis: u128) -> Result<Day, InvalidTime> {
    Day::of_unix(i64::try_from(millis / 1000).map_err(|_| InvalidTime::OutOfRange)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_day_is_read_from_a_uuid_v7_or_a_ulid() {
        for (id, day) in [
            // The examples of RFC 9562 and of the ULID specification.
            ("017F22E2-79B0-7CC3-98C4-DC0C0C07398F", "2022-02-22"),
            ("017f22e279b07cc398c4dc0c0c07398f", "2022-02-22"),
            ("01ARZ3NDEKTSV4RRFFQ69G5FAV", "2016-07-30"),
            ("01arz3ndektsv4rrffq69g5fav", "2016-07-30"),
        ] {
            assert_eq!(from_text(id).map(|day| day.to_string()), Ok(day.to_owned()), "{id}");
        }
    }

    #[test]
    fn ids_without_a_valid_time_are_rejected() {
        for id in [
            "",
            "evt-1",
            // UUIDs of versions 4 and 1, followed by malformed UUIDs and ULIDs.
            "919108f7-52d1-4320-9bac-f847db4148a8",
            "c232ab00-9414-11ec-b3c8-9f6bdeced846",
            "017F22E2-79B0-7CC3-98C4-DC0C0C07398G",
            "+17F22E279B07CC398C4DC0C0C07398F",
            "017F22E2-79B0-7CC3-98C4-DC0C0C07-98F",
            "81ARZ3NDEKTSV4RRFFQ69G5FAV",
            "01ARZ3NDEKTSV4RRFFQ69G5FAU",
            "ééééééééééééé",
            "2026-11-30T08:46:20.000000",
        ] {
            assert_eq!(from_text(id), Err(InvalidTime::NoTime), "{id}");
        }
        assert_eq!(from_text("7ZZZZZZZZZZZZZZZZZZZZZZZZZ"), Err(InvalidTime::OutOfRange));
    }
}
