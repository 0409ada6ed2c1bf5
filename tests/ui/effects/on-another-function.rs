#![allow(unused)]
use idem::effect;

struct Stripe;

impl Stripe {
    #[effect(via = "STRIPE")]
    async fn charge(&self) -> std::io::Result<u64> {
        Ok(1)
    }
}

fn main() {
    let _ = Stripe.charge();
}
