// The rule itself: seeded programs have the same outcomes, tables and order with `coalesce` as without.
//
// The seed selects the handler's other arguments, the session's isolation level and the pool's settings. Calls book seats
// while a rival client does too. `IDEM_TEST_PROGRAMS` sets the number of programs, and `IDEM_SEED` the seed of the first.

#[derive(Debug)]
struct Booking {
    /// The call's position. No earlier call touches the show with this number, so the rival can book it meanwhile.
    number: usize,
    id: usize,
    /// Lanes share no ids and no rows, so their interleaving does not matter.
    lane: usize,
    show: usize,
    has_rival: bool,
    /// A further statement, which may fail.
    extra: String,
}

fn bookings(random: &mut fastrand::Rng, lanes: usize) -> Vec<Booking> {
    let kinds = [1, 1, 2, 4][random.usize(..4)];
    let booking = |number: usize| {
        let lane = number % lanes;
        let [id, show] = [6, 2].map(|odds| match random.u8(..odds) {
            0 => lane + lanes * random.usize(..=number / lanes),
            _ => number,
        });
        let extra = match random.u8(..kinds) {
            1 if kinds == 2 && random.bool() => "SELECT nonsense".to_owned(),
            2 => format!("INSERT INTO children VALUES ({lane})"),
            3 if number >= 8 => format!("INSERT INTO parents VALUES ({lane})"),
            _ => "SELECT 1".to_owned(),
        };
        let has_rival = random.bool();
        Booking {
            number,
            id,
            lane,
            show,
            has_rival,
            extra,
        }
    };
    (0..10).map(booking).collect()
}

impl World {
    /// Lets the rival book the call's show, once.
    async fn rival(&self, call: &Booking) {
        let number = call.number;
        if call.has_rival && self.runs.lock().unwrap().insert(number.to_string(), 1).is_none() {
            self.execute(format!("UPDATE shows SET taken = taken + 1 WHERE id = {number}"))
                .await;
        }
    }

    /// Books a seat if one is left, and notes the call's place in its lane. Returns how many seats were taken.
    async fn book(&self, conn: &mut Conn, call: &Booking) -> anyhow::Result<i64> {
        let Booking {
            number,
            lane,
            show,
            extra,
            ..
        } = call;
        self.rival(call).await;
        let select = AssertSqlSafe(format!("SELECT taken FROM shows WHERE id = {show}"));
        let taken: i64 = sqlx::query_scalar(select).fetch_one(&mut *conn).await?;
        let writes = format!(
            "UPDATE shows SET taken = taken + 1 WHERE id = {show} AND {taken} < 2; \
             INSERT INTO journal SELECT {number}, {lane}, count(*) FROM journal WHERE lane = {lane}; {extra}"
        );
        run(conn, writes).await?;
        Ok(taken)
    }
}

type Booked<'a> = futures_util::future::LocalBoxFuture<'a, Delivered>;
type BookingSource = idem::failures::On<idem::delivery::Workers<Db>>;
type BookingHandler = for<'a> fn(BookingSource, &'a World, &'a Booking) -> Booked<'a>;

/// A handler with these arguments, first without `coalesce` and then with it.
macro_rules! twins {
    ($call:ident, $source:expr, $tx:ident: $type:ty, $before:expr; $($argument:tt)*) => {{
        #[idempotent(key = $call.id, consumer = "seats", allow_shared_consumer, $($argument)*)]
        async fn alone(#[tx] $tx: &mut $type, world: &World, $call: &Booking) -> anyhow::Result<i64> {
            $before;
            world.book($tx, $call).await
        }
        #[idempotent(key = $call.id, consumer = "seats", allow_shared_consumer, coalesce = $call.lane, $($argument)*)]
        async fn grouped(#[tx] $tx: &mut $type, world: &World, $call: &Booking) -> anyhow::Result<i64> {
            $before;
            world.book($tx, $call).await
        }
        [
            |source, world, call| Box::pin(alone($source(source), world, call)),
            |source, world, call| Box::pin(grouped($source(source), world, call)),
        ]
    }};
}

/// Only the first has an isolation level at which lanes conflict.
const TWINS: [[BookingHandler; 2]; 5] = {
    use std::convert::identity;
    [
        twins!(call, identity, tx: Conn, {}; isolation = "serializable", retries = 2),
        twins!(call, idem::Unprepared, tx: Conn, {}; isolation = "read committed", in_flight = "fail"),
        twins!(call, identity, tx: Conn, {}; replay, fingerprint = call.show),
        twins!(call, identity, tx: Conn, {}; attempts = 1, retain = "forever"),
        twins!(call, identity, tx: Tx<'_, Db>, tx.publish(Event::new("booked", &call.show))?;),
    ]
};

const FAMILY: &str = "CREATE TABLE parents (id int PRIMARY KEY); \
    CREATE TABLE children (parent int, FOREIGN KEY (parent) REFERENCES parents (id) DEFERRED)";

/// Runs a program, and returns its outcomes and the contents of its tables.
async fn play_bookings(world: &mut World, seed: usize, coalesces: bool) -> (Vec<String>, Vec<String>) {
    let random = &mut fastrand::Rng::with_seed(seed as u64);
    let handler = seed % TWINS.len();
    let level = [0, 1, 0, 2][seed % 4] % LEVELS.len();
    let calls = bookings(random, if handler == 0 || level > 0 { 1 } else { 2 });
    let pool = options(&world.fixture, random.u32(1..=3), LEVELS[level]);
    world.reconnect(pool.test_before_acquire(random.bool()));
    let workers = idem::delivery::Workers::new(&world.pool, random.u32(..3));
    let has_family = calls.iter().any(|call| call.extra.starts_with("INSERT"));
    let world = &*world;
    if has_family {
        world.execute(FAMILY.replace("DEFERRED", DEFERRED)).await;
    }
    // SQLite has one writer at a time, so its rival books before the calls.
    if WIRE.is_none() {
        for call in &calls {
            world.rival(call).await;
        }
    }
    let deliveries = calls.iter().map(async |call| {
        let source = Received::new("").policy(&idem::Policy::new()).on(workers.clone());
        let result = TWINS[handler][usize::from(coalesces)](source, world, call).await;
        format!("{:?}", result.map_err(|error| idem::is_transient(&*error)))
    });
    let outcomes = if coalesces {
        world.at_once(deliveries).await
    } else {
        in_turn(deliveries).await
    };
    let mut tables = Vec::new();
    for select in [
        "SELECT concat('show ', id, ': ', taken) FROM shows ORDER BY 1",
        "SELECT concat('call ', id, ' at ', place) FROM journal ORDER BY 1",
        "SELECT concat('claim ', message_id) FROM processed_messages ORDER BY 1",
        "SELECT concat('letter ', message_id) FROM idem_dead_letters ORDER BY 1",
        "SELECT concat('event ', id) FROM outbox ORDER BY 1",
    ] {
        tables.extend(world.texts(select).await);
    }
    let reset = "DROP TABLE IF EXISTS children; DROP TABLE IF EXISTS parents; UPDATE shows SET taken = 0; \
        DELETE FROM journal; DELETE FROM idem_dead_letters; DELETE FROM idem_attempts";
    world.execute(reset).await;
    world.delete_all().await;
    (outcomes, tables)
}

#[tokio::test]
async fn p18_random_workloads_have_the_same_results_with_and_without_coalesce() {
    use idem_tests::consuming::setting;

    let recorder = recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let mut world = World::new(1).await;
    DeadLetters::new(&world.pool).migrate().await.unwrap();
    let tables = "CREATE TABLE shows (id int PRIMARY KEY, taken bigint DEFAULT 0); \
        INSERT INTO shows (id) VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9); \
        CREATE TABLE journal (id int, lane int, place int)";
    world.execute(tables).await;
    let first = setting("IDEM_SEED", 11);
    for seed in first..first + setting("IDEM_TEST_PROGRAMS", 20) {
        let seed = usize::try_from(seed).unwrap();
        let alone = Box::pin(play_bookings(&mut world, seed, false)).await;
        assert_eq!(
            Box::pin(play_bookings(&mut world, seed, true)).await,
            alone,
            "seed {seed}"
        );
    }
    let page = recorder.handle().render();
    assert!(committed_groups(&page) > 0, "these programs prove too little: {page}");
}
