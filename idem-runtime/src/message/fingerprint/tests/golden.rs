//! Fingerprints are stored by one version of the library and compared by another, so these digests must never change.

use std::collections::HashMap;
use std::fmt::Write as _;

use super::*;

fn hex(content: impl Serialize) -> String {
    bytes(content).iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").ok();
        text
    })
}

#[test]
fn fingerprints_of_fixed_contents_match_their_pinned_values() {
    let price: Value = serde_json::from_str(r#"{"of": [9.99, 1e2, 18446744073709551615, -1]}"#).unwrap_or_default();
    let table = [
        // The first digest can be checked with:
        //
        // printf '\x0b\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x64\x09\0\0\0\0\0\0\0\x03EUR\0' | sha256sum
        (
            hex((100, "EUR")),
            "013982ccb142a0a40b12b4000f7bbf49bad6b83597e38b2427087d09016b40",
        ),
        (
            hex(()),
            "014bf5122f344554c53bde2ebb8cd2b7e3d1600ad631c385a5d7cce23c7785",
        ),
        (
            hex(None::<u8>),
            "014bf5122f344554c53bde2ebb8cd2b7e3d1600ad631c385a5d7cce23c7785",
        ),
        (
            hex(Some(None::<u8>)),
            "0125dfd29c09617dcc9852281c030e5b3037a338a4712a42a21c907f259c64",
        ),
        (
            hex(true),
            "01e52d9c508c502347344d8c07ad91cbd6068afc75ff6292f062a09ca381c8",
        ),
        (
            hex(u128::MAX),
            "015e19ff9af820c6a17deb53395984741ab9586c1fe0ba1dae1579e70cd7d0",
        ),
        (
            hex(-5),
            "013a17510eaa5313eafe6249504bb6bb48a1d40641c37d9137454734ab745a",
        ),
        (
            hex(9.99_f32),
            "019efc1f1349c1b017c261bf3eef9b27dc7475d84b8171516f3fcb882ea4f2",
        ),
        (
            hex(9.99),
            "0183d1691ac88e55a64bf84529e29d87cb118713c572347dd1eab67159a0ac",
        ),
        (
            hex(f64::NAN),
            "0199868359619e33f30791b96da626461994efb2a85444bb97b96780872c7c",
        ),
        (
            hex(f64::INFINITY),
            "01e41ea79ee055aac410f43b0d02a41783cc642b8ef83ffd9a407da1793900",
        ),
        (
            hex("ünïcödé \0"),
            "01f07cb4385d16676d5fbf3ff423a03a09e42d7d04cc71b0e36d09f164ca04",
        ),
        (
            hex(Some([1, 2, 3])),
            "01cfbbbca4c1a22bb1f7314322ca8661352e8af451b584f5b58adb10a19996",
        ),
        (
            hex(HashMap::from([("b", 1), ("a", 2), ("aa", 3)])),
            "01c21c5c033cc3b9f57d31cb7bb3fbfa965618ac7821c104b782f33b22a922",
        ),
        (
            hex(HashMap::from([(10, 'a'), (-9, 'b')])),
            "019c310c31e4579a4c64023c1847f511238ce65483fa463a760dabcb0739a3",
        ),
        (
            hex(money(Currency::Eur)),
            "01c88c011e863877cd1e1be2ca5593f13ffec1d7b2d7205abf76939d01107d",
        ),
        (
            hex(money(Currency::Other("x".into()))),
            "01bd1925550a88bf7b77d7df6f30f27a51255b96d7280ce4fc616c39975bd1",
        ),
        (
            hex(Currency::Basket(1, 2)),
            "017fa5fface88da75526023ece6e6e9736d619de4a1b6fa98a7bc2c65774a8",
        ),
        (
            hex(Currency::Named { name: 'n' }),
            "01563438392575c74775f3f645a60ef29f57a7e4d164c556fa3c754893084a",
        ),
        (
            hex(Id(7)),
            "016a1d5c543094759a22ed51411e28f497f0e8a4ff91dc8d62c0ee21560394",
        ),
        (
            hex(price),
            "01216989abd579defef1b1069b8e87e185b6eaa64f5219fd977941d8d7c18d",
        ),
    ];
    let lines: Vec<String> = table.iter().map(|(is, _)| is.clone()).collect();
    for (is, expected) in &table {
        assert_eq!(is, expected, "{lines:#?}");
    }
}
