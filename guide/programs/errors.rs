//! The error type of the chapter on errors.

#[derive(Debug, thiserror::Error)]
enum BillingError {
    #[error("the database has failed: {0}")]
    Database(#[from] sqlx::Error),
    #[error("the account `{0}` does not exist yet")]
    NoAccountYet(String),
}

impl From<idem::Error> for BillingError {
    fn from(error: idem::Error) -> Self {
        sqlx::Error::from(error).into()
    }
}

impl idem::error::Transience for BillingError {
    fn is_transient(&self) -> Option<bool> {
        match self {
            Self::NoAccountYet(_) => Some(true),
            Self::Database(_) => None, // the error's sources decide
        }
    }
}
idem::transience!(BillingError);

#[test]
fn one_variant_is_transient_and_the_sources_decide_for_the_others() {
    assert!(idem::is_transient(&BillingError::NoAccountYet("a-1".into())));
    assert!(idem::is_transient(&BillingError::Database(sqlx::Error::PoolTimedOut)));
    assert!(!idem::is_transient(&BillingError::Database(sqlx::Error::RowNotFound)));
}
