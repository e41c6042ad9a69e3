//! Tests the link state machine: its transition table, hysteresis and deadlines.

use core::time::Duration;

use super::{Link, LinkEvent, LinkTiming, RECOVERY_FRAMES};
use crate::base::LinkState::{self, Dead, Late, Unknown, Up};
use crate::base::{Instant, LinkSample};

const FEW: u64 = RECOVERY_FRAMES - 1;
const TIMING: LinkTiming = LinkTiming {
    warntime: ms(25),
    deadtime: ms(50),
    interval: None,
};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const fn at(ms: u64) -> Instant {
    Instant(ms * 1_000_000)
}

#[test]
fn transition_table() {
    let fresh = |good_frames| LinkEvent::Fresh { good_frames };
    let table: [(LinkState, LinkEvent, LinkState); 16] = [
        (Unknown, fresh(1), Up),
        (Unknown, LinkEvent::Overdue, Late),
        (Unknown, LinkEvent::Expired, Dead),
        (Up, fresh(1), Up),
        (Up, LinkEvent::Overdue, Late),
        (Up, LinkEvent::Expired, Dead),
        (Late, fresh(FEW), Late),
        (Late, fresh(RECOVERY_FRAMES), Up),
        (Late, LinkEvent::Overdue, Late),
        (Late, LinkEvent::Expired, Dead),
        (Dead, fresh(0), Dead),
        (Dead, fresh(FEW), Dead),
        (Dead, fresh(RECOVERY_FRAMES), Up),
        (Dead, LinkEvent::Overdue, Dead),
        (Dead, LinkEvent::Expired, Dead),
        (Up, fresh(0), Up),
    ];
    for (state, event, expected) in table {
        assert_eq!(state.on(event), expected, "{state:?} {event:?}");
    }
}

fn frame(at: Instant, frames: u64) -> LinkSample {
    LinkSample {
        at: Some(at),
        seq: frames,
        first_seq: 1,
        frames,
        ..LinkSample::default()
    }
}

#[test]
fn a_dead_link_needs_several_frames_to_be_up_again() {
    let mut link = Link::default();
    assert_eq!(link.update(&frame(at(0), 1), at(1), TIMING), (Unknown, Up));
    assert_eq!(link.deadline(), Instant(at(25).0 + 1));
    assert_eq!(link.update(&frame(at(0), 1), at(26), TIMING), (Up, Late));
    assert_eq!(link.deadline(), Instant(at(50).0 + 1));
    assert_eq!(link.update(&frame(at(0), 1), at(50), TIMING), (Late, Late));
    assert_eq!(
        link.update(&frame(at(0), 1), Instant(at(50).0 + 1), TIMING),
        (Late, Dead)
    );
    assert_eq!(link.deadline(), Instant::NEVER);
    assert_eq!(link.update(&frame(at(60), 2), at(60), TIMING), (Dead, Dead));
    assert_eq!(link.update(&frame(at(70), 3), at(70), TIMING), (Dead, Dead));
    assert_eq!(link.update(&frame(at(80), 4), at(80), TIMING), (Dead, Up));
}

#[test]
fn sporadic_frames_do_not_bring_a_link_up() {
    let mut link = Link::default();
    link.update(&frame(at(0), 1), at(1), TIMING);
    link.update(&frame(at(0), 1), at(100), TIMING);
    for step in 1..10 {
        let seen = at(1000 * step);
        link.update(&frame(seen, 1 + step), seen, TIMING);
        let (_, state) = link.update(&frame(seen, 1 + step), seen.after(ms(900)), TIMING);
        assert_eq!(state, Dead);
    }
}

#[test]
fn slow_link_uses_its_own_timeouts() {
    let slow = LinkTiming {
        warntime: ms(25 * 100),
        deadtime: ms(50 * 100),
        interval: Some(ms(1000)),
    };
    let mut link = Link::default();
    link.update(&frame(at(0), 1), at(1), slow);
    assert_eq!(link.update(&frame(at(0), 1), at(2400), slow), (Up, Up));
    assert_eq!(link.update(&frame(at(0), 1), at(4900), slow), (Up, Late));
    assert_eq!(link.update(&frame(at(0), 1), at(5001), slow), (Late, Dead));
}

#[test]
fn restart_keeps_the_state_and_resets_the_counters() {
    let mut link = Link::default();
    link.update(&frame(at(0), 1000), at(1), TIMING);
    link.update(&frame(at(0), 1000), at(60), TIMING);
    link.restart();
    assert_eq!(link.update(&frame(at(70), 2), at(70), TIMING), (Dead, Dead));
    assert_eq!(link.update(&frame(at(80), 3), at(80), TIMING), (Dead, Up));
}

#[test]
fn late_link_recovers_after_several_frames_without_a_gap() {
    let mut link = Link::default();
    link.update(&frame(at(0), 1), at(1), TIMING);
    assert_eq!(link.update(&frame(at(0), 1), at(26), TIMING), (Up, Late));
    assert_eq!(link.update(&frame(at(30), 2), at(30), TIMING), (Late, Late));
    assert_eq!(link.update(&frame(at(40), 3), at(40), TIMING), (Late, Late));
    assert_eq!(link.update(&frame(at(50), 4), at(50), TIMING), (Late, Up));
}

#[test]
fn marginal_link_does_not_flap() {
    // The frames arrive alternately 24 and 26 ms apart. The warntime is 25 ms.
    for samples_between in [true, false] {
        let mut link = Link::default();
        let mut now = 0;
        let mut changes = 0;
        for step in 1..200 {
            let gap = if step % 2 == 0 { 24 } else { 26 };
            if samples_between {
                let (from, to) = link.update(&frame(at(now), step), at(now + gap - 1).after(ms(1)), TIMING);
                changes += u32::from(from != to);
            }
            now += gap;
            let (from, to) = link.update(&frame(at(now), step + 1), at(now), TIMING);
            changes += u32::from(from != to);
        }
        assert!(
            changes <= 2,
            "{changes} changes, sampled between the frames: {samples_between}"
        );
    }
}

#[test]
fn a_gap_counts_as_loss_unless_the_link_was_dead() {
    for (missed, expected_ppm) in [(2, 400_000), (300, 0)] {
        let mut link = Link::default();
        for (frames, seq) in [(1, 1), (2, 2 + missed), (3, 3 + missed)] {
            let sample = LinkSample {
                seq,
                ..frame(at(10 * seq), frames)
            };
            link.update(&sample, at(10 * seq), TIMING);
        }
        assert_eq!(link.view().loss_ppm, expected_ppm, "{missed} missed");
    }
}
