//! The names of the headers that idem adds to messages, on all brokers. The suite `released_programs` says why no release may
//! add one.

use std::collections::BTreeSet;

use idem_tests::release::git;

/// All constants whose text begins with `idem-`. Those with a dash at the end are prefixes. `idem-consume-returned` is a
/// consumer's name on Redis, and `idem-initial-partitions=` is in the metadata of Kafka's offsets.
const NAMES: &str = "idem-attempt idem-consume- idem-consume-returned idem-first-seen idem-group idem-headers idem-id \
    idem-initial-partitions= \
    idem-origin- idem-origin-handed-over idem-origin-handler idem-origin-id idem-origin-key idem-origin-loop \
    idem-origin-missing-field idem-origin-offered-to idem-origin-ordered idem-origin-position idem-origin-time \
    idem-origin-tombstone idem-origin-topic idem-raw- idem-reason idem-routing-key idem-subject";

#[test]
fn p17_idem_has_no_header_that_the_last_release_lacks() {
    let sources = [":/idem-runtime/src", ":/idem-consume/src", ":/idem-outbox/src"];
    let search = ["grep", "--untracked", "-h", "str = \"idem-", "--"];
    let constants = git(&[search.as_slice(), &sources].concat());
    let today: BTreeSet<&str> = constants.lines().filter_map(|line| line.split('"').nth(1)).collect();
    assert_eq!(today, NAMES.split_whitespace().collect());
}
