//! Reduces a failing program by dropping operations, as long as it still fails.

use crate::program::*;

/// Every program with one thing less.
pub(crate) fn smaller(program: &Program) -> Vec<Program> {
    each(program, |op| {
        let mut ops = Vec::new();
        if op.ddl.is_some() {
            ops.push(Op {
                ddl: None,
                ..op.clone()
            });
        }
        let of = |what| Op { what, ddl: op.ddl };
        match &op.what {
            What::Deliver(delivery) => {
                ops.extend(of_delivery(delivery).into_iter().map(What::Deliver).map(of));
            }
            What::Outer(outer) => ops.extend(of_outer(outer).into_iter().map(What::Outer).map(of)),
            What::Hold(hold, steps) => {
                let steps = each(steps, |step| match step {
                    Step::Deliver(delivery) => of_delivery(delivery).into_iter().map(Step::Deliver).collect(),
                    Step::Outer(outer) => of_outer(outer).into_iter().map(Step::Outer).collect(),
                });
                ops.extend(steps.into_iter().map(|steps| of(What::Hold(*hold, steps))));
            }
        }
        ops
    })
}

/// The list without one of its items, and with a smaller one in its place.
fn each<T: Clone>(items: &[T], smaller: impl Fn(&T) -> Vec<T>) -> Vec<Vec<T>> {
    let mut lists = Vec::new();
    for index in 0..items.len() {
        let mut list = items.to_vec();
        list.remove(index);
        lists.push(list);
    }
    for (index, item) in items.iter().enumerate() {
        for item in smaller(item) {
            let mut list = items.to_vec();
            list[index] = item;
            lists.push(list);
        }
    }
    lists
}

fn of_outer(outer: &Outer) -> Vec<Outer> {
    let mut outers = Vec::new();
    if outer.cancel.is_some() {
        let cancel = None;
        outers.push(Outer {
            cancel,
            ..outer.clone()
        });
    }
    outers.extend(
        of_acts(&outer.acts)
            .into_iter()
            .map(|acts| Outer { acts, ..outer.clone() }),
    );
    outers
}

fn of_delivery(delivery: &Delivery) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    if delivery.cancel.is_some() {
        let cancel = None;
        deliveries.push(Delivery {
            cancel,
            ..delivery.clone()
        });
    }
    if delivery.form != Form::Once {
        let form = Form::Once;
        deliveries.push(Delivery {
            form,
            ..delivery.clone()
        });
    }
    if delivery.body.end != BodyEnd::Succeeds {
        let mut simpler = delivery.clone();
        simpler.body.end = BodyEnd::Succeeds;
        deliveries.push(simpler);
    }
    deliveries.extend(of_acts(&delivery.body.acts).into_iter().map(|acts| {
        let mut smaller = delivery.clone();
        smaller.body.acts = acts;
        smaller
    }));
    deliveries
}

fn of_acts(acts: &[Act]) -> Vec<Vec<Act>> {
    each(acts, |act| match act {
        Act::Savepoint { acts, succeeds, cancel } => {
            let of = |acts, cancel| Act::Savepoint {
                acts,
                succeeds: *succeeds,
                cancel,
            };
            let without = cancel.is_some().then(|| of(acts.clone(), None));
            let acts = of_acts(acts).into_iter().map(|acts| of(acts, *cancel));
            without.into_iter().chain(acts).collect()
        }
        Act::Nested { acts, end, cancel } => {
            let of = |acts, cancel| Act::Nested {
                acts,
                end: *end,
                cancel,
            };
            let without = cancel.is_some().then(|| of(acts.clone(), None));
            let acts = of_acts(acts).into_iter().map(|acts| of(acts, *cancel));
            without.into_iter().chain(acts).collect()
        }
        Act::Deliver(delivery) => of_delivery(delivery).into_iter().map(Act::Deliver).collect(),
        _ => Vec::new(),
    })
}
