use idem::idempotent;
use sqlx::PgConnection;

const EMPTY: &str = "";
const WITH_BLANK: &str = "order\u{a0}mails";
const TOO_LONG: &str = match str::from_utf8(&[b'a'; 256]) {
    Ok(name) => name,
    Err(_) => "",
};
const NUMBER: u32 = 7;

#[idempotent(key = "id", consumer = EMPTY)]
async fn empty(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = WITH_BLANK)]
async fn with_blank(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = TOO_LONG)]
async fn too_long(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = NUMBER)]
async fn number(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
