use std::collections::BTreeSet;
use std::time::Duration;

use idem::message::InvalidTenant;
use idem::{Memory, Received, Tenant, Unprepared, Worker};

use super::shop::{Bank, Shop, bill, notify, placed, ship, ship_all, ship_nested};
use crate::TURN;

/// Delivers `order-1` as if for the first time, and returns the handler's value.
macro_rules! fresh {
    ($shop:expr, $delivery:expr) => {{
        $shop.forget().await;
        Box::pin($delivery).await.unwrap().value().unwrap()
    }};
}

#[tokio::test]
async fn p13_p14_two_tenants_get_different_idempotency_keys_and_event_ids_for_the_same_message() {
    let _turn = TURN.lock().await;
    let bank = Bank::default();
    let mut derived = BTreeSet::new();
    for (Shop { pool, fixture: _kept }, _) in [Shop::named().await, Shop::named().await] {
        derived.extend(bill(&pool, "order-1", &bank).await.unwrap().value());
        derived.extend(notify(&pool, "order-1", &bank).await.unwrap().value());
        assert!(ship(&pool, "order-1").await.unwrap().is_processed());
        let events = idem::Outbox::new(&pool).list(&idem::outbox::Filter::all(), 10).await;
        derived.extend(events.unwrap().iter().map(|entry| entry.event.id().to_string()));
    }
    assert_eq!(derived.len(), 8, "{derived:?}");
}

#[tokio::test]
async fn p13_a_tenants_idempotency_keys_do_not_depend_on_how_the_connection_is_passed() {
    let _turn = TURN.lock().await;
    let bank = Bank::default();
    let (shop, tenant) = Shop::named().await;
    let pool = &shop.pool;
    let unnamed = &shop.fixture.pool(1).await;
    let received = Received::new("{}");
    let key = fresh!(shop, bill(pool, "order-1", &bank));
    let memory = Memory::new(pool, 10, Duration::from_hours(1));
    let mut conn = unnamed.acquire().await.unwrap();
    assert_eq!(fresh!(shop, bill(tenant.on(&mut conn), "order-1", &bank)), key);
    drop(conn);
    assert_eq!(fresh!(shop, bill(&pool.clone(), "order-1", &bank)), key);
    assert_eq!(fresh!(shop, bill(&memory, "order-1", &bank)), key);
    assert_eq!(fresh!(shop, bill(&mut Worker::new(pool), "order-1", &bank)), key);
    assert_eq!(fresh!(shop, bill(received.on(Unprepared(pool)), "order-1", &bank)), key);
    assert_eq!(fresh!(shop, bill(tenant.on(unnamed), "order-1", &bank)), key);
    assert_eq!(
        fresh!(shop, bill(tenant.on(received.on(unnamed)), "order-1", &bank)),
        key
    );
    assert_eq!(
        fresh!(shop, bill(received.on(tenant.on(unnamed)), "order-1", &bank)),
        key
    );
    // As when a password is rotated.
    pool.set_connect_options((*pool.connect_options()).clone());
    assert_eq!(fresh!(shop, bill(pool, "order-1", &bank)), key);
    // The memory has `order-1` of the pool's tenant, which says nothing about another tenant's.
    let other = Tenant::new(format!("{tenant}-other")).unwrap();
    assert_ne!(fresh!(shop, bill(other.on(&memory), "order-1", &bank)), key);
}

#[tokio::test]
async fn p14_a_tenants_event_ids_do_not_depend_on_how_the_connection_is_passed() {
    let _turn = TURN.lock().await;
    let (shop, tenant) = Shop::named().await;
    let pool = &shop.pool;
    let id = fresh!(shop, ship(pool, "order-1"));
    let placed_id = idem::Outbox::new(pool).list(&idem::outbox::Filter::all(), 10).await;
    let placed_id = placed_id
        .unwrap()
        .into_iter()
        .find(|entry| entry.event.name() == "placed");
    let placed_id = placed_id.unwrap().event.id().to_string();
    assert_eq!(fresh!(shop, ship_nested(pool, "order-1")), id);
    assert_eq!(fresh!(shop, ship_nested(&mut Worker::new(pool), "order-1")), id);
    shop.forget().await;
    assert_eq!(ship_all(pool, vec!["order-1"]).await.unwrap().value, Some(id));
    shop.forget().await;

    let idem::Claimed::Fresh(mut claim) = idem::claim(pool, "shipping", "order-1").await.unwrap() else {
        panic!("a duplicate");
    };
    assert_eq!(claim.publish(idem::Event::new("shipped", &())).unwrap(), id);
    claim.rollback().await;

    let mut outer = idem::begin(pool).await.unwrap();
    assert_eq!(
        idem::publish(&mut outer, placed()).await.unwrap().to_string(),
        placed_id
    );
    outer.rollback().await;
    let mut outer = idem::begin(pool).await.unwrap();
    assert_eq!(ship(&mut outer, "order-1").await.unwrap().value(), Some(id));
    outer.rollback().await;

    let mut own = pool.begin().await.unwrap();
    let published = idem::publish(&mut tenant.on(&mut own), placed()).await;
    assert_eq!(published.unwrap().to_string(), placed_id);
    own.rollback().await.unwrap();
    let mut own = pool.begin().await.unwrap();
    assert_eq!(ship(tenant.on(&mut own), "order-1").await.unwrap().value(), Some(id));
    own.rollback().await.unwrap();
}

#[tokio::test]
async fn p13_an_unfinished_call_keeps_its_idempotency_key_when_the_tenant_changes() {
    let _turn = TURN.lock().await;
    let (shop, tenant) = Shop::named().await;
    let other = Tenant::new(format!("{tenant}-other")).unwrap();
    let bank = Bank {
        loses: 1,
        ..Bank::default()
    };
    bill(&shop.pool, "order-1", &bank).await.unwrap_err();
    assert!(
        bill(other.on(&shop.pool), "order-1", &bank)
            .await
            .unwrap()
            .is_processed()
    );
    let keys = bank.keys.lock().unwrap().clone();
    assert_eq!(keys, [keys[0]; 2]);

    assert_eq!(tenant.assign(&shop.pool), Ok(()));
    assert_eq!(other.assign(&shop.pool.clone()), Err(InvalidTenant::Assigned(tenant)));
}
