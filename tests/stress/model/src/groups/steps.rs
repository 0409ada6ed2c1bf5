//! What the driver, the bodies, the server and the other deliveries do.

use super::state::{Body, Driver, Rows, Savepoint, Transaction};
use super::{Action, Deed, Mutation, State, World};

pub(super) fn possible(world: &World, state: &State, actions: &mut Vec<Action>) {
    let outside = state.outside.map(|member| world.keys[member]);
    let is_open = state.transaction.is_some();
    match state.driver {
        Driver::Claim if outside.is_some() => actions.push(Action::Void),
        Driver::Claim => actions.push(Action::Claim),
        Driver::Turn => actions.push(Action::GiveUp),
        Driver::Check(member) => actions.extend([Action::Check(member), Action::Void]),
        Driver::Seal => actions.extend([Action::Seal, Action::Void]),
        Driver::Committing if is_open => actions.push(Action::Void),
        Driver::Committing => actions.push(Action::Confirm),
        Driver::Gone if !world.has(Mutation::NoIdleTimeout) && (is_open || state.body.is_some()) => {
            actions.push(Action::EndSession);
        }
        Driver::Gone => {}
    }
    actions.extend(state.transaction.filter(|open| open.is_sealed).map(|_| Action::Commit));
    if let Some(body) = state.body {
        actions.extend(deeds(world, state, body).map(|deed| Action::Body(body.member, deed)));
    }
    if outside.is_some() {
        actions.extend([Action::OutsideEnd(true), Action::OutsideEnd(false)]);
    }
    for (member, &key) in world.keys.iter().enumerate() {
        let is_free = !state.holds(key) && outside != Some(key);
        if state.waiting[member] {
            if state.driver != Driver::Claim {
                actions.push(Action::Drop(member));
            }
        } else if is_free {
            actions.push(Action::Alone(member));
        }
        if is_free && outside.is_none() {
            actions.push(Action::OutsideClaim(member));
        }
    }
    if state.driver != Driver::Gone || state.body.is_some() {
        actions.push(Action::Lose);
    }
}

fn deeds(world: &World, state: &State, body: Body) -> impl Iterator<Item = Deed> {
    let is_open = state.transaction.is_some();
    let is_awaited = state.driver == Driver::Turn;
    let may_commit = world.escapes || !body.has_ended;
    let savepoint = state.transaction.and_then(|open| open.savepoint);
    [
        (Deed::Write, !body.has_written && (is_open || may_commit)),
        (Deed::Swallow, !body.has_written && is_awaited),
        (
            Deed::SwallowAtOnce,
            !body.has_written && is_open && world.counts && body.member > 0,
        ),
        (Deed::Deadlock, is_open && world.counts),
        (Deed::Commit, is_open && may_commit && !world.counts),
        (Deed::RollBack, is_open && !world.counts),
        (Deed::Begin, !is_open && !world.counts),
        (Deed::Save, is_open),
        (
            Deed::RollBackToSavepoint,
            savepoint.is_some_and(|left| left.owner != body.member),
        ),
        (Deed::Return, is_awaited && (body.has_written || body.has_ended)),
        (Deed::Fail, is_awaited),
    ]
    .into_iter()
    .filter_map(|(deed, is_possible)| is_possible.then_some(deed))
}

pub(super) fn act(world: &World, state: &mut State, action: Action) -> Option<()> {
    match action {
        Action::Claim => claim(world, state),
        Action::Body(_, deed) => run(world, state, deed)?,
        Action::Check(member) => check(world, state, member),
        Action::Seal => {
            let open = state.transaction.as_mut()?;
            for row in &mut open.rows {
                row.events = u8::from(row.is_claimed);
            }
            open.is_sealed = true;
            state.driver = Driver::Committing;
        }
        Action::Commit => {
            let rows = state.transaction.take()?.rows;
            state.commit(rows);
        }
        Action::Confirm => {
            for (is_acknowledged, waits) in state.acknowledged.iter_mut().zip(state.waiting) {
                *is_acknowledged |= waits;
            }
            state.leave();
        }
        Action::Void => state.void(),
        Action::GiveUp if world.has(Mutation::RollBackUnderFrozen) => state.void(),
        Action::GiveUp => state.leave(),
        Action::Drop(member) => {
            state.waiting[member] = false;
            // After the last check it is too late for the driver to notice.
            state.is_spoiled |= matches!(state.driver, Driver::Turn | Driver::Check(_));
            if state.body.take_if(|body| body.member == member).is_some() {
                state.driver = Driver::Check(member);
            }
        }
        Action::Lose => {
            state.body = None;
            state.leave();
        }
        Action::EndSession => (state.transaction, state.body) = (None, None),
        Action::OutsideClaim(member) if !state.committed[world.keys[member]].is_claimed => state.outside = Some(member),
        Action::Alone(member) | Action::OutsideClaim(member) => state.deliver(member, world.keys[member]),
        Action::OutsideEnd(commits) => {
            let member = state.outside.take()?;
            if commits {
                state.deliver(member, world.keys[member]);
            }
        }
    }
    Some(())
}

fn claim(world: &World, state: &mut State) {
    let mut rows = Rows::default();
    for (member, &key) in world.keys.iter().enumerate() {
        let is_fresh = !state.committed[key].is_claimed && !rows[key].is_claimed;
        rows[key].is_claimed |= is_fresh;
        state.due[member] = is_fresh;
        state.acknowledged[member] |= !is_fresh && world.has(Mutation::EarlyDuplicate);
    }
    state.transaction = Some(Transaction {
        rows,
        is_ours: true,
        has_mark: true,
        ..Transaction::default()
    });
    state.next_turn();
}

fn check(world: &World, state: &mut State, member: usize) {
    let is_skipped = (world.counts || world.has(Mutation::NoCheckBetweenTurns)) && state.due.contains(&true);
    let is_intact = |open: Transaction| {
        if world.has(Mutation::NoMark) {
            open.is_ours
        } else {
            open.has_mark && open.count == 0
        }
    };
    if state.is_spoiled || !(is_skipped || state.transaction.is_some_and(is_intact)) {
        state.void();
        return;
    }
    if let Some(savepoint) = state.transaction.as_mut().and_then(|open| open.savepoint.as_mut()) {
        savepoint.keeps_mark &= is_skipped || world.has(Mutation::NoNewMark);
    }
    state.acknowledged[member] |= world.has(Mutation::EarlySuccess);
    state.next_turn();
}

fn run(world: &World, state: &mut State, deed: Deed) -> Option<()> {
    let body = state.body.as_mut()?;
    let member = body.member;
    body.has_written |= matches!(deed, Deed::Write | Deed::Swallow | Deed::SwallowAtOnce);
    body.has_ended |= matches!(deed, Deed::Commit | Deed::RollBack);
    match deed {
        Deed::Write if world.counts && state.transaction.is_none() && !world.has(Mutation::NoWriteGuard) => {}
        Deed::Write => {
            let rows = state
                .transaction
                .as_mut()
                .map_or(&mut state.committed, |open| &mut open.rows);
            rows[world.keys[member]].effects += 1;
        }
        Deed::Swallow => state.is_spoiled |= !world.has(Mutation::LongTurnCounts),
        Deed::SwallowAtOnce => state.transaction.as_mut()?.count |= u8::from(!world.has(Mutation::NoCountOfFailures)),
        Deed::Commit => {
            let open = state.transaction.take()?;
            if !open.is_ours || world.has(Mutation::NoFence) {
                state.commit(open.rows);
            }
        }
        Deed::RollBack | Deed::Deadlock => state.transaction = None,
        Deed::Begin => state.transaction = Some(Transaction::default()),
        Deed::Save => {
            let open = state.transaction.as_mut()?;
            open.savepoint = Some(Savepoint {
                owner: member,
                rows: open.rows,
                keeps_mark: true,
            });
        }
        Deed::RollBackToSavepoint => {
            let open = state.transaction.as_mut()?;
            let savepoint = open.savepoint?;
            open.rows = savepoint.rows;
            open.has_mark &= savepoint.keeps_mark;
            open.count |= u8::from(world.counts && !world.has(Mutation::NoCount));
        }
        Deed::Return | Deed::Fail => {
            state.is_spoiled |= deed == Deed::Fail;
            state.body = None;
            state.driver = Driver::Check(member);
        }
    }
    Some(())
}
