//! Lets the services of several tenants write one gauge, which then shows their sum or the worst of their values.
//!
//! Each writer has a *share* in a series for as long as it runs. When the last one ends, the gauge keeps its value.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};

use metrics::{Gauge, IntoF64, Key, with_recorder};
use parking_lot::Mutex;
use sqlx::{Database, Pool};

use crate::backend::pool::PoolState;
use crate::backend::route::tenant_of;
use crate::message::tenant::Tenant;
use crate::telemetry::catalog::Series;

static ALL: LazyLock<Mutex<HashMap<SeriesId, Shares>>> = LazyLock::new(Mutex::default);

/// How the values of several tenants become one.
#[derive(Debug, Clone, Copy)]
pub enum Combine {
    /// Their sum. Writers with the same tenant, or with none, may count the same rows, so only the highest of their values
    /// is added.
    Sum,
    /// The highest value.
    Highest,
    /// The lowest value.
    Lowest,
}

/// A series in one recorder. A process has several recorders if its threads install their own, as tests do.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SeriesId {
    recorder: usize,
    key: Key,
}

impl SeriesId {
    fn new(key: Key) -> Self {
        let recorder = with_recorder(|recorder| std::ptr::from_ref(recorder).addr());
        Self { recorder, key }
    }
}

/// The values of one series' writers, by their numbers.
struct Shares {
    combine: Combine,
    values: BTreeMap<u64, Value>,
}

struct Value {
    tenant: Option<Tenant>,
    value: f64,
}

impl Shares {
    fn combined(&self) -> f64 {
        let values = self.values.values().map(|share| share.value);
        match self.combine {
            Combine::Highest => values.fold(f64::MIN, f64::max),
            Combine::Lowest => values.fold(f64::MAX, f64::min),
            Combine::Sum => {
                let mut by_tenant = BTreeMap::new();
                for Value { tenant, value } in self.values.values() {
                    let highest = by_tenant.entry(tenant).or_insert(*value);
                    *highest = value.max(*highest);
                }
                by_tenant.values().sum()
            }
        }
    }
}

/// One writer's handle to a series. Its values count from [`join`](Self::join) until it leaves or is dropped. Outside
/// that time, they are shown only if no other writer has joined.
#[derive(Debug)]
pub struct Share {
    number: u64,
    series: SeriesId,
    gauge: Gauge,
}

impl Share {
    /// Registers the gauge with the current recorder.
    #[must_use]
    pub fn new(key: Key) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            number: NEXT.fetch_add(1, Relaxed),
            gauge: Series(key.clone()).gauge(),
            series: SeriesId::new(key),
        }
    }

    /// The gauge itself, for a value that adds up anyway because it is only incremented and decremented.
    #[must_use]
    pub fn gauge(&self) -> &Gauge {
        &self.gauge
    }

    /// Begins to count, or continues to, with this value.
    pub fn join(&self, tenant: Option<Tenant>, combine: Combine, value: f64) {
        let mut all = ALL.lock();
        let shares = all.entry(self.series.clone()).or_insert_with(|| Shares {
            combine,
            values: BTreeMap::new(),
        });
        shares.values.insert(self.number, Value { tenant, value });
        self.gauge.set(shares.combined());
    }

    /// Changes this writer's value.
    pub fn set(&self, value: f64) {
        let mut all = ALL.lock();
        let Some(shares) = all.get_mut(&self.series) else {
            self.gauge.set(value);
            return;
        };
        if let Some(own) = shares.values.get_mut(&self.number) {
            own.value = value;
            self.gauge.set(shares.combined());
        }
    }

    /// Leaves the gauge to the other writers.
    pub fn leave(&self) {
        let mut all = ALL.lock();
        let Some(shares) = all.get_mut(&self.series) else {
            return;
        };
        shares.values.remove(&self.number);
        if shares.values.is_empty() {
            all.remove(&self.series);
        } else {
            self.gauge.set(shares.combined());
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The shares of one pool in the gauges that describe its tables. Each background loop on the pool holds them, so they
/// count until the last loop has ended.
#[derive(Debug)]
pub struct PoolGauges {
    tenant: Option<Tenant>,
    shares: Mutex<HashMap<SeriesId, Share>>,
}

impl PoolGauges {
    /// Returns the pool's shares, or new ones if nobody holds any.
    #[must_use]
    pub fn of<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        let tenant = tenant_of(pool);
        let known = PoolState::for_pool(pool).shared(Mutex::<Weak<Self>>::default);
        let mut known = known.lock();
        if let Some(gauges) = known.upgrade() {
            return gauges;
        }
        let shares = Mutex::default();
        let gauges = Arc::new(Self { tenant, shares });
        *known = Arc::downgrade(&gauges);
        gauges
    }

    /// The pool's tenant.
    #[must_use]
    pub fn tenant(&self) -> Option<Tenant> {
        self.tenant.clone()
    }

    pub(crate) fn set(&self, series: &Series, combine: Combine, value: impl IntoF64) {
        let mut shares = self.shares.lock();
        let entry = shares.entry(SeriesId::new(series.0.clone()));
        let share = entry.or_insert_with(|| Share::new(series.0.clone()));
        // Ask for the handle again, because the recorder may have removed an idle series.
        share.gauge = series.gauge();
        share.join(self.tenant(), combine, value.into_f64());
    }

    pub(crate) fn has(&self, series: &Series) -> bool {
        self.shares.lock().contains_key(&SeriesId::new(series.0.clone()))
    }
}
